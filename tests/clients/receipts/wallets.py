"""One handler with a session of SQLAlchemy, in each usual way to give it one. `Shop.outcome` runs it with a key or without."""

import asyncio
import os
from contextlib import nullcontext, suppress
from dataclasses import dataclass

import flask
import httpx
from fastapi import BackgroundTasks, Depends, FastAPI, HTTPException, Request, Response
from kit import name, onceward
from sqlalchemy import Column, ForeignKey, Table, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship, scoped_session

from onceward_client import AsyncOnceward, receipts
from onceward_client.fastapi import Routes
from onceward_client.flask import idempotent

#: A framework, and what ends the session after the handler.
KINDS = [f"{framework} {end}" for framework in ("fastapi", "early", "async") for end in ("closes", "commits", "begins")]
KINDS += ["flask closes", "flask commits", "flask tears", "once closes"]
KEYED = {"account": lambda request: request.headers["x-user"], "lease": 300}


class Base(DeclarativeBase):
    pass


class Wallet(Base):
    __tablename__ = "wallets"
    id: Mapped[str] = mapped_column(primary_key=True)
    card: Mapped[str]
    balance: Mapped[int]
    debits: Mapped[list["Debit"]] = relationship(order_by="Debit.id")
    notes: Mapped[list["Note"]] = relationship(cascade="all, delete-orphan", back_populates="owner")
    query_of_debits = relationship("Debit", lazy="dynamic", viewonly=True)
    tags: Mapped[list["Tag"]] = relationship(secondary="wallet_tags")


class Debit(Base):
    __tablename__ = "debits"
    id: Mapped[int] = mapped_column(primary_key=True)
    wallet: Mapped[str] = mapped_column(ForeignKey("wallets.id"))
    amount: Mapped[int]


class Note(Base):
    __tablename__ = "notes"
    id: Mapped[int] = mapped_column(primary_key=True)
    wallet: Mapped[str] = mapped_column(ForeignKey("wallets.id"))
    owner: Mapped[Wallet] = relationship(back_populates="notes")


class Tag(Base):
    __tablename__ = "tags"
    id: Mapped[int] = mapped_column(primary_key=True)


Table("wallet_tags", Base.metadata, Column("wallet", ForeignKey("wallets.id")), Column("tag", ForeignKey("tags.id")))
RECEIPTS = receipts.table(Base.metadata)


@dataclass
class Refusal:
    """A handler returns this to respond with the status, or to raise its framework's exception for it."""

    status: int
    is_raised: bool


class Call:
    """What a handler gets."""

    def __init__(self, session, ref, attempt, later):
        self.session, self.ref, self.attempt, self.later = session, ref, attempt, later

    def pay(self, amount):
        self.session.add(debit := Debit(wallet=self.ref, amount=amount))
        return debit

    def wallet(self):
        self.loaded = self.session.get(Wallet, self.ref)
        return self.loaded

    def sql(self, statement):
        result = self.session.execute(text(statement), {"ref": self.ref})
        return result.scalar() if result.returns_rows else None


class Shop:
    def __init__(self, url, schema=None):
        # The pool isn't fair, so one request may wait for a whole flood. The timeout only ends a deadlock.
        self.engine = create_engine(url.replace("postgresql", "postgresql+psycopg"), pool_timeout=200)
        self.books = create_engine(self.engine.url, execution_options={"schema_translate_map": {None: schema}})
        Base.metadata.create_all(self.books)
        self._async = create_async_engine(url.replace("postgresql", "postgresql+asyncpg").replace("sqlite", "sqlite+aiosqlite"))
        self.loop, self._apps = asyncio.new_event_loop(), {}
        self.client = AsyncOnceward(os.environ["ONCEWARD_NODES"].split(), deadline=100)
        #: The arguments of each session, and what happens to it before the key is checked.
        self.options, self.prepare = {}, lambda _: None
        #: What FastAPI's dependency or Flask's teardown function does before its commit.
        self.check = lambda: None
        #: The rows that FastAPI's dependency has found at its end.
        self.found = None
        self.scoped = scoped_session(self._session)

    def close(self):
        self.loop.run_until_complete(self._async.dispose())
        self.loop.run_until_complete(self.client.close())
        self.loop.close()
        self.engine.dispose()

    def new_wallet(self):
        with self.books.begin() as connection:
            connection.execute(Wallet.__table__.insert(), {"id": (ref := name()), "card": "4242", "balance": 100})
        return ref

    def rows(self, ref):
        with Session(self.books) as session:
            wallet = session.get(Wallet, ref)
            return wallet.card, wallet.balance, sorted(debit.amount for debit in wallet.debits)

    def outcome(self, kind, handler, is_keyed=True, is_retry=False):
        """Returns the status, the body of a success, and the rows."""
        self.handler, self.ref = handler, self.ref if is_retry else self.new_wallet()
        if kind.startswith("once"):
            status, body = self._once(is_keyed)
        elif kind.startswith("flask"):
            try:
                with httpx.Client(transport=httpx.WSGITransport(self._app(kind))) as http:
                    status, body = _said(http.post("http://app/", headers=_headers(self.ref, is_keyed)))
            except Exception:
                status, body = 500, None
        else:
            status, body = self.loop.run_until_complete(self.post(kind, self.ref, is_keyed))
        assert status == 500 or self.loop.run_until_complete(self._are_connections_returned())
        return status, body, self.rows(self.ref)

    async def _are_connections_returned(self):
        """The sweep of old receipts borrows a connection for a moment, so only one that stays out has leaked."""
        for _ in range(500):
            if self.engine.pool.checkedout() + self._async.pool.checkedout() == 0:
                return True
            await asyncio.sleep(0.01)
        return False

    async def post(self, kind, ref, is_keyed):
        try:
            async with httpx.AsyncClient(transport=httpx.ASGITransport(self._app(kind))) as http:
                return _said(await http.post("http://app/", headers=_headers(ref, is_keyed)))
        except Exception as error:
            self.error = error
            return 500, None

    def _app(self, kind):
        framework, end, *more = kind.split()
        keyed = KEYED | {"required": "required" in more}
        if kind not in self._apps:
            self._apps[kind] = self._flask(end, keyed) if framework == "flask" else self._fastapi(framework, end, keyed)
        return self._apps[kind]

    def _session(self):
        return Session(**{"bind": self.engine} | self.options)

    def _once(self, is_keyed):
        try:
            with self._session() as session:
                self.prepare(call := Call(session, self.ref, None, None))
                if is_keyed:
                    return 200, onceward.once(self.ref, "k", lambda: self.handler(call), database=session)
                return 200, self.handler(call)
        except Exception as error:
            self.error = error
            return 500, None

    def _flask(self, end, options):
        app, scoped = flask.Flask(__name__), self.scoped

        def call():
            return Call(scoped(), flask.request.headers["x-user"], flask.request.environ.get("onceward.attempt"), None)

        def pay():
            if isinstance(said := self.handler(call()), Refusal):
                return flask.abort(said.status) if said.is_raised else ("", said.status)
            return {"said": said}

        app.before_request(lambda: self.prepare(call()) and None)
        app.post("/")(idempotent(onceward, **options, database=lambda _: scoped())(pay))
        if end == "commits":
            app.after_request(lambda response: (response.status_code < 400 and scoped.commit()) or response)
        if end == "catches":

            @app.after_request
            def commit(response):
                with suppress(Exception):
                    return scoped.commit() or response
                return scoped.rollback() or flask.Response(status=409)

        @app.teardown_appcontext
        def remove(error):
            self.error = error
            try:
                if end == "tears" and error is None:
                    self.check()
                    scoped.commit()
            finally:
                scoped.remove()

        return app

    def _fastapi(self, framework, end, options):
        def blocking(request: Request):
            with self._session() as session, session.begin() if end == "begins" else nullcontext():
                self.prepare(Call(session, request.headers["x-user"], None, None))
                yield session
                self.check()
                if end == "commits":
                    session.commit()
            self.found = self.rows(request.headers["x-user"])

        async def asynchronous(request: Request):
            session = AsyncSession(self._async, **self.options)
            async with session, session.begin() if end == "begins" else nullcontext():
                await session.run_sync(lambda inner: self.prepare(Call(inner, request.headers["x-user"], None, None)))
                yield session
                self.check()
                if end == "commits":
                    await session.commit()

        app, routes = FastAPI(), Routes(self.client)
        routes.install(app)
        database = Depends(asynchronous if framework == "async" else blocking, scope="function" if framework == "early" else None)
        keyed = Depends(routes.idempotent(**options, database=database))

        def pay(request: Request, tasks: BackgroundTasks, session=database, attempt=keyed) -> dict:
            later = tasks.add_task if framework == "fastapi" else None
            said = self.handler(Call(session, request.headers["x-user"], attempt, later))
            if isinstance(said, Refusal) and said.is_raised:
                raise HTTPException(said.status)
            return Response(status_code=said.status) if isinstance(said, Refusal) else {"said": said}

        async def pay_async(request: Request, session=database, attempt=keyed):
            return await session.run_sync(lambda inner: pay(request, None, inner, attempt))

        app.post("/")(pay_async if framework == "async" else pay)
        return app


def _headers(ref, is_keyed):
    return {"x-user": ref} | ({"idempotency-key": "k"} if is_keyed else {})


def _said(answer):
    return answer.status_code, answer.json()["said"] if answer.status_code == 200 else None
