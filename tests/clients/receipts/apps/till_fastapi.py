import asyncio
from functools import partial

import till
import till_sqlalchemy
from fastapi import Depends, FastAPI, HTTPException, Request, Response
from fastapi.responses import JSONResponse
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import sessionmaker
from starlette.concurrency import run_in_threadpool

from onceward_client import AsyncOnceward, Onceward
from onceward_client.fastapi import Routes

app, onceward = FastAPI(), AsyncOnceward(**till.CLIENT)
routes = Routes(onceward)
routes.install(app)
app.add_exception_handler(till.Redirected, lambda *_: Response(status_code=303))
engine = create_async_engine(till.DATABASE.replace("postgresql:", "postgresql+asyncpg:").replace("sqlite:", "sqlite+aiosqlite:"))
Sessions = sessionmaker(create_engine(till_sqlalchemy.URL))


def blocking_session():
    with Sessions.begin() as session:
        yield session


async def async_session():
    async with AsyncSession(engine) as session:
        yield session
        await session.commit()


is_async = till.KIND == "fastapi-async"
late = Depends(async_session if is_async else blocking_session)
early = Depends(late.dependency, scope="function")
blocking, jobs = Onceward(**till.CLIENT), set()


async def pay_plainly(user, query, statement):
    async with AsyncSession(engine) as session, session.begin():
        session.add(payment := till_sqlalchemy.Payment(ref=query["ref"], amount=int(query.get("amount", 0))))
        await session.flush()
        await onceward.publish(user, "payment.created", body := {"id": payment.id, "ref": payment.ref}, transaction=session)
        if statement:
            await session.execute(text(statement))
        till.end_plain(query)
    return body


async def plain(request):
    given = request.headers["x-user"], (query := request.query_params), request.headers.get("x-sql")
    if not is_async:
        return await run_in_threadpool(till.plain, partial(till_sqlalchemy.pay_plainly, blocking, Sessions, *given), query)
    if not query.get("job"):
        return await pay_plainly(*given), 201
    jobs.add(job := asyncio.create_task(pay_plainly(*given)))
    job.add_done_callback(jobs.discard)
    return {}, 202


def add(path, dependency, **options):
    @app.post(path, dependencies=[Depends(routes.idempotent(**till.KEYED, **options))])
    async def pay(ref: str, request: Request, session=dependency):
        if path == "/plain" and "idempotency-key" not in request.headers:
            return JSONResponse(*await plain(request))
        given = ref, request.headers, request.state.onceward, HTTPException(404)
        if is_async:
            return JSONResponse(*await session.run_sync(till_sqlalchemy.pay, *given))
        return JSONResponse(*await run_in_threadpool(till_sqlalchemy.pay, session, *given))


add("/pay", late, database=late)
add("/brief", brief := early if is_async else late, database=brief, ttl=1)
add("/plain", late)
add("/two-sessions", early, database=late)


@app.post("/sweep")
async def sweep(session=late):
    return vars(await onceward.sweep(session))
