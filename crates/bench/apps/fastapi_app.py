"""A FastAPI app that does nothing. `src/systems/apps.rs` starts it, and describes its environment."""

import os

from fastapi import FastAPI

LIMITER, RATE, ADDRESSES = os.environ["LIMITER"], os.environ["RATE"], os.environ["ADDRESSES"].split(",")

app = FastAPI()

if LIMITER == "onceward":
    from onceward_client import AsyncOnceward, asgi

    onceward = AsyncOnceward([f"http://{address}" for address in ADDRESSES])
    app.add_middleware(asgi.RateLimit, onceward, RATE, key=lambda request: request.headers["x-user"])
elif LIMITER == "keys":
    from onceward_client import AsyncOnceward, asgi

    onceward = AsyncOnceward([f"http://{address}" for address in ADDRESSES])
    app.add_middleware(asgi.Idempotency, onceward, account=lambda request: request.headers["x-user"])
elif LIMITER == "redis":
    from slowapi import Limiter

    # This is the faster of slowapi's two middlewares.
    from slowapi.middleware import SlowAPIASGIMiddleware

    app.state.limiter = Limiter(
        key_func=lambda request: request.headers["x-user"],
        default_limits=[RATE],
        storage_uri=f"redis://{ADDRESSES[0]}",
        headers_enabled=True,
    )
    app.add_middleware(SlowAPIASGIMiddleware)


@app.api_route("/", methods=["GET", "POST"])
async def index() -> dict[str, bool]:
    return {"ok": True}
