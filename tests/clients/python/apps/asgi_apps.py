import asyncio
from typing import Annotated

import shop
from fastapi import Body, FastAPI, Request
from starlette.applications import Starlette
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.responses import JSONResponse, Response, StreamingResponse

from onceward_client import AsyncOnceward, asgi


async def pay(request, amount):
    number = await asyncio.to_thread(shop.charge, request.query_params)
    state = request.state
    status, body, headers = shop.receipt(request.query_params, number, amount, state.onceward, state.onceward_cost)
    return (JSONResponse if isinstance(body, dict) else StreamingResponse)(body, status, headers)


async def fastapi_payments(request: Request, amount: Annotated[int, Body(embed=True)]):
    return await pay(request, amount)


async def starlette_payments(request):
    return await pay(request, (await request.json())["amount"])


async def uploads(request):
    return await pay(request, len(await request.body()))


async def stall(_):
    return Response(shop.stall())


fastapi, starlette = FastAPI(), Starlette()
fastapi.post("/payments")(fastapi_payments)
starlette.add_route("/payments", starlette_payments, methods=["POST"])
onceward = AsyncOnceward(shop.NODES)
for app in (fastapi, starlette):
    app.add_route("/ping", lambda _: Response())
    app.add_route("/stall", stall)
    app.add_route("/uploads", uploads, methods=["POST"])
    for limit in shop.LIMITS:
        app.add_middleware(asgi.RateLimit, onceward, **limit)
    app.add_middleware(asgi.Idempotency, onceward, **shop.IDEMPOTENCY)
    app.add_middleware(asgi.RateLimit, onceward, **shop.OUTER)
# Most applications have one of these, and it has its own way to pass on that a client has left.
fastapi.add_middleware(BaseHTTPMiddleware, dispatch=lambda request, call_next: call_next(request))
