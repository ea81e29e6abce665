"""A handler that succeeds leaves the same rows and gives the same response with a key as without.

The exception is a handler that loses rows without a key, because nothing commits them. A receipt commits them or refuses it.
A handler that responds with a 4xx leaves the same rows without exception, unless a key is required.
"""

import asyncio
import os
import random
import threading
from collections import Counter, deque
from contextlib import closing, suppress
from itertools import product

import anyio
import flask
import httpx
import pytest
from fastapi import Depends, FastAPI, HTTPException
from kit import messages, name, onceward, until
from pydantic import BaseModel
from sqlalchemy import create_engine, event, func, select, text
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.orm import Session, scoped_session, selectinload
from wallets import KINDS, RECEIPTS, Base, Debit, Note, Refusal, Shop, Tag, Wallet

from onceward_client._middleware.threads import replace_waiting_threads
from onceward_client.fastapi import Routes
from onceward_client.receipts._sqlalchemy.leftovers import _warn_once

UNTOUCHED = "4242", 100, []
FIRST_SEED, SEEDS = int(os.environ.get("ONCEWARD_SEED", "0")), 400 if os.environ.get("ONCEWARD_LONG") == "1" else 25
SERIALIZABLE = {"isolation_level": "SERIALIZABLE"}
PAY = "CREATE FUNCTION pay(text) RETURNS int LANGUAGE sql AS 'INSERT INTO debits (wallet, amount) VALUES ($1, 7) RETURNING 1'"
NOTE = """CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO changes VALUES (CASE WHEN current_query() LIKE 'SELECT%' THEN 'SELECT' ELSE TG_OP END); RETURN NULL;
END $$"""
pytestmark = pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")


@pytest.fixture(autouse=True)
def no_sweep(monkeypatch):
    """It would borrow connections while these tests count them."""
    monkeypatch.setattr("onceward_client.receipts._receipt.sweep_in_background", lambda *_: None, raising=False)


@pytest.fixture(scope="module")
def shops(postgres, tmp_path_factory):
    database = postgres("flask")
    with closing(Shop(database.url)) as one, closing(Shop(f"sqlite:///{tmp_path_factory.mktemp('shop')}/db")) as other:
        database.rows(f"{PAY}; {NOTE}")
        for shop, action in (one, "EXECUTE FUNCTION note()"), (other, "BEGIN INSERT INTO changes VALUES ('{}'); END"):
            with shop.books.begin() as connection:
                connection.exec_driver_sql("CREATE TABLE changes (verb text)")
                for table, verb in product(("wallets", "debits"), ("INSERT", "UPDATE", "DELETE")):
                    trigger = f"{table}_{verb} AFTER {verb} ON {table} FOR EACH ROW {action.format(verb)}"
                    connection.exec_driver_sql(f"CREATE TRIGGER {trigger}")
        yield {"postgresql": one, "sqlite": other}


@pytest.fixture
def shop(shops, request):
    chosen = shops[getattr(request, "param", "postgresql")]
    chosen.options, chosen.prepare, chosen.check, chosen.error = {}, lambda _: None, lambda: None, None
    return chosen


def in_block(call, begin, fails):
    with suppress(ZeroDivisionError), begin():
        call.pay(11)
        call.session.flush()
        return 1 // (not fails)


def duplicate(call):
    call.session.flush()
    try:
        call.sql("INSERT INTO wallets VALUES (:ref, '', 0)")
    except IntegrityError:
        call.session.rollback()


def failed_commit(call):
    try:
        call.pay(None)
        call.session.commit()
    except IntegrityError:
        call.session.rollback()


def with_driver(call):
    call.session.connection().connection.cursor().execute(f"INSERT INTO debits (wallet, amount) VALUES ('{call.ref}', 3)")


def queue(call):
    call.session.info.setdefault("tasks", []).append(call.pay(13))


STEPS = {
    "add": lambda call: call.pay(30).amount,
    "sum": lambda call: setattr(call.wallet(), "balance", 100 - sum(debit.amount for debit in call.wallet().debits)),
    "mask": lambda call: setattr(call.wallet(), "card", "****"),
    "get": lambda call: [call.wallet().card, call.wallet().balance],
    "count": lambda call: call.session.scalar(select(func.count()).where(Debit.wallet == call.ref)),
    "delete": lambda call: [call.session.delete(debit) for debit in call.wallet().debits[:1]],
    "merge": lambda call: call.session.merge(Wallet(id=call.ref, balance=5)).card,
    "refresh": lambda call: call.session.refresh(call.wallet(), with_for_update=True),
    "update": lambda call: call.sql("UPDATE wallets SET balance = balance - 1 WHERE id = :ref"),
    "begin": lambda call: call.session.in_transaction() or in_block(call, call.session.begin, fails=False),
    "later": lambda call: call.later and call.later(call.pay, 17),
    "driver": with_driver,
    "duplicate": duplicate,
    "failed commit": failed_commit,
    "queue": queue,
}
METHODS = ["flush", "commit", "rollback", "close", "reset", "expire_all", "expunge_all", "in_transaction"]
STEPS |= {method: lambda call, method=method: getattr(call.session, method)() for method in METHODS}
# SQLite's driver commits a savepoint that comes before the first write.
OF_POSTGRESQL = {
    "function": lambda call: call.sql("SELECT pay(:ref)"),
    "savepoint": lambda call: in_block(call, call.session.begin_nested, fails=False),
    "failed savepoint": lambda call: in_block(call, call.session.begin_nested, fails=True),
    "serializable": lambda call: call.session.in_transaction()
    or call.session.connection(execution_options=SERIALIZABLE).scalar(text("SHOW transaction_isolation")),
}
#: A receipt may refuse a handler with this step, or of this kind, with that advice.
REFUSALS = {"serializable": "isolation level", "queue": "commit once", "later": "before you return"}
BOTH_WAYS_OUT = "session.commit() to keep them, or session.rollback() to drop them"
#: These steps ask for an UPDATE. In other steps, only autoflush sends one.
EXPLICIT = {"update", "flush", "savepoint", "failed savepoint"}


def uncommitted(shop, session):
    """The verbs of the statements that have changed rows since the last commit. Triggers note them."""
    if not (session.in_transaction() and session.is_active):
        return set()
    with shop.books.connect() as books:
        own, committed = (Counter(one.scalars(text("SELECT verb FROM changes"))) for one in (session.connection(), books))
    return {*(own - committed)}


def compare(shop, kind, steps, before=None):
    """Returns the outcome without a key and that with one, each with the tasks of `after_commit` that have found their rows.

    `shop.loses_rows` then tells whether the handler has lost rows without a key.
    """
    shop.loses_rows = shop.loses_rows_of_function = False

    def outcome(is_keyed):
        tasks, ends = [], []

        def send(session):
            if not session.in_nested_transaction():
                with Session(shop.books) as books:
                    tasks.extend(bool(debit.id and books.get(Debit, debit.id)) for debit in session.info.pop("tasks", []))

        def prepare(call):
            event.listen(call.session, "after_transaction_end", lambda _, ended: ended.parent or ends.append(1))
            if "queue" in steps:
                event.listen(call.session, "after_commit", send)
                event.listen(call.session, "after_rollback", lambda session: session.info.pop("tasks", None))
            return before and STEPS[before](call)

        def handler(call):
            said, session, updated_in = [], call.session, []
            is_judged = not is_keyed and kind.endswith("closes")
            for step in steps:
                said.append((STEPS | OF_POSTGRESQL)[step](call))
                if is_judged and step in EXPLICIT and "UPDATE" in uncommitted(shop, session):
                    updated_in.append(session.get_transaction())
            if is_judged:
                is_dirty = session.new or session.deleted or any(map(session.is_modified, session.dirty))
                has_changes = is_dirty or uncommitted(shop, session)
                # The receipt commits for work that never ends a transaction, and what the work of `once` has left.
                if not (ends or {"rollback", "close", "reset"} & {*steps}) or ("once" in kind and has_changes):
                    session.commit()
                has_rows = session.new or session.deleted or uncommitted(shop, session) & {"INSERT", "DELETE"}
                shop.loses_rows_of_function = "SELECT" in uncommitted(shop, session)
                shop.loses_rows = bool(has_rows) or session.get_transaction() in updated_in
            return said

        shop.prepare, shop.error = prepare, None
        return *shop.outcome(kind, handler, is_keyed), len(tasks) if "delete" in steps else tasks

    return outcome(False), outcome(True)


@pytest.mark.parametrize(
    ("shop", "kind"),
    [*(("postgresql", kind) for kind in KINDS), ("sqlite", "async commits"), ("sqlite", "flask closes")],
    indirect=["shop"],
)
def test_generated_handlers_do_the_same(shop, kind, caplog):
    names, equal = [*STEPS, *(OF_POSTGRESQL if shop.engine.name == "postgresql" else ()), *["add", "commit"] * 4], 0
    for seed in range(FIRST_SEED, FIRST_SEED + SEEDS):
        draw = random.Random(f"{kind} {seed}")
        steps, before = draw.choices(names, k=draw.randint(1, 7)), draw.choice([None, None, "get", "update", "add"])
        shop.options = {"autoflush": draw.random() < 0.7, "expire_on_commit": draw.random() < 0.7}
        caplog.clear()
        plain, keyed = compare(shop, kind, steps, before)
        story = f"seed {seed}: {shop.options}, before {before}, {steps}: {shop.error!r}"
        if keyed[0] != 200 and "later" not in steps:
            assert keyed[2] == UNTOUCHED and not keyed[3], story
        if plain[0] == 200:
            excuses = [advice for cause, advice in REFUSALS.items() if cause in steps]
            excuses += [BOTH_WAYS_OUT] * (shop.loses_rows or shop.loses_rows_of_function)
            is_refused = keyed[:3] == (500, None, UNTOUCHED) and any(one in f"{caplog.text}{shop.error}" for one in excuses)
            assert is_refused or (keyed == plain and not shop.loses_rows), story
            equal += keyed == plain
    assert equal >= SEEDS // 4


OF_REQUESTS = [kind for kind in KINDS if "once" not in kind]


def refusing(steps, refusal, runs=None):
    def handler(call):
        if runs is not None:
            runs.append(1)
        for step in steps:
            (STEPS | OF_POSTGRESQL)[step](call)
        return refusal

    return handler


@pytest.mark.parametrize(
    ("shop", "kind"),
    [*(("postgresql", kind) for kind in OF_REQUESTS), ("sqlite", "async commits"), ("sqlite", "flask closes")],
    indirect=["shop"],
)
def test_generated_refusals_leave_the_same_rows(shop, kind, caplog):
    names, equal = [*STEPS, *(OF_POSTGRESQL if shop.engine.name == "postgresql" else ()), *["add", "commit"] * 4], 0
    for seed in range(FIRST_SEED, FIRST_SEED + SEEDS):
        draw, runs = random.Random(f"refusal {kind} {seed}"), []
        steps, before = draw.choices(names, k=draw.randint(1, 7)), draw.choice([None, None, "get", "update", "add"])
        refusal = Refusal(draw.choice([401, 403]), is_raised=draw.random() < 0.5)
        shop.options = {"autoflush": draw.random() < 0.7, "expire_on_commit": draw.random() < 0.7}
        shop.prepare, shop.error = lambda call, before=before: before and STEPS[before](call), None
        caplog.clear()
        plain, keyed = (shop.outcome(kind, refusing(steps, refusal), is_keyed) for is_keyed in (False, True))
        story = f"seed {seed}: {shop.options}, before {before}, {steps}, {refusal}: {shop.error!r}"
        excuses = [advice for cause, advice in REFUSALS.items() if cause in steps]
        if plain[0] == 500 or (keyed == (500, None, UNTOUCHED) and any(one in f"{caplog.text}{shop.error}" for one in excuses)):
            continue
        assert keyed == plain, story
        equal += 1
        # A background task that commits by itself has no receipt.
        if (keyed[2] != UNTOUCHED or refusal.status == 401) and "later" not in steps:
            shop.outcome(kind, refusing([], refusal, runs), is_retry=True)
            assert len(runs) == (refusal.status == 401), story
    assert equal >= SEEDS // 4


@pytest.mark.parametrize("is_raised", [False, True])
@pytest.mark.parametrize("kind", OF_REQUESTS)
def test_a_required_key_keeps_only_the_refusal_of_a_handler_that_commits(shop, kind, is_raised):
    for steps, debits in (["add", "flush"], []), (["add", "commit"], [30]):
        handler = refusing(steps, Refusal(403, is_raised))
        for is_retry in False, True:
            assert shop.outcome(f"{kind} required", handler, is_retry=is_retry) == (403, None, ("4242", 100, debits))


@pytest.mark.parametrize("kind", ["fastapi commits", "early closes", "flask tears"])
def test_a_refusal_that_has_changed_no_row_frees_its_key(shop, kind):
    def handler(call):
        STEPS["refresh"](call)
        call.sql("UPDATE wallets SET balance = balance - 500 WHERE id = :ref AND balance >= 500")
        call.session.commit()
        return Refusal(402, is_raised=False)

    assert shop.outcome(kind, handler) == (402, None, UNTOUCHED)
    assert shop.outcome(kind, STEPS["add"], is_retry=True) == (200, 30, ("4242", 100, [30]))


def test_a_refusal_that_has_called_a_function_behind_a_lock_is_stored(shop):
    handler = refusing(["refresh", "function", "commit"], Refusal(403, is_raised=False))
    for is_retry in False, True:
        assert shop.outcome("fastapi closes", handler, is_retry=is_retry) == (403, None, ("4242", 100, [7]))


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT round(5::NUMERIC(10, 2)), pg_advisory_xact_lock(1)",
        "WITH one AS (SELECT 1) SELECT * FROM one",
        "UPDATE wallets SET balance = 0 WHERE id = :ref AND balance >= 500::NUMERIC(10, 2)",
    ],
)
def test_a_refusal_that_has_only_read_behind_a_lock_frees_its_key(shop, statement):
    def handler(call):
        STEPS["refresh"](call)
        call.sql(statement)
        call.session.commit()
        return Refusal(402, is_raised=False)

    assert shop.outcome("fastapi closes", handler) == (402, None, UNTOUCHED)
    assert shop.outcome("fastapi closes", STEPS["add"], is_retry=True) == (200, 30, ("4242", 100, [30]))


def test_only_a_thread_that_waits_for_a_connection_leaves_its_place_to_another(shop):
    engine, may_end = create_engine(shop.engine.url, pool_size=1, max_overflow=0, pool_timeout=200), threading.Event()

    def work():
        engine.connect().close()
        may_end.wait()

    async def fan_out():
        replace_waiting_threads()
        limiter = anyio.to_thread.current_default_thread_limiter()
        limiter.total_tokens = 2
        with await asyncio.to_thread(engine.connect):
            calls = [asyncio.ensure_future(anyio.to_thread.run_sync(work)) for _ in range(5)]
            await asyncio.to_thread(until, lambda: limiter.total_tokens == 7)
        await asyncio.to_thread(until, lambda: limiter.total_tokens == 2)
        may_end.set()
        await asyncio.gather(*calls)
        return limiter.total_tokens, limiter.borrowed_tokens

    assert asyncio.run(fan_out()) == (2, 0)
    engine.dispose()


@pytest.mark.parametrize(
    ("kind", "steps"),
    [
        *((kind, "begin, get, rollback") for kind in ("fastapi closes", "flask closes")),
        *((kind, "sum, add, commit, sum, commit") for kind in ("async closes", "once closes")),
        *((kind, "add, commit, count, mask") for kind in KINDS if "begins" not in kind),
        *((kind, "add, commit, mask, count") for kind in KINDS if "begins" not in kind),
        *(("once closes", steps) for steps in ("add, commit, add", "add, rollback, update", "queue, commit, queue")),
        *(("flask closes", f"add, commit, {steps}") for steps in ("refresh", "failed savepoint, get", "add, flush, rollback")),
        *(("flask closes", f"add, commit, {steps}") for steps in ("refresh, count", "failed savepoint, count")),
        ("fastapi closes", "add, flush, close"),
        ("flask closes", "queue, commit, queue, commit, get, close"),
        ("fastapi begins", "queue"),
        ("async closes", "get, commit, serializable, add, rollback, serializable, add, commit, get"),
        ("fastapi begins", "add, later"),
        ("fastapi commits", "add, commit, count, later"),
    ],
)
def test_usual_handlers_are_never_refused(shop, kind, steps):
    plain, keyed = compare(shop, kind, steps.split(", "))
    assert keyed == plain and plain[0] == 200, shop.error


@pytest.mark.parametrize(
    ("shop", "kind", "steps"),
    [
        *(("postgresql", f"{framework} closes", "commit, add") for framework in ("fastapi", "early", "async", "flask")),
        *(("postgresql", "flask closes", f"add, commit, {steps}") for steps in ("delete", "delete, count", "function", "driver")),
        *(("postgresql", f"{framework} closes", "commit, mask, flush") for framework in ("async", "flask")),
        *((shop, "flask closes", "commit, add, add, count") for shop in ("postgresql", "sqlite")),
        ("postgresql", "flask closes", "commit, mask, count, flush"),
        *((shop, "flask closes", steps) for shop in ("postgresql", "sqlite") for steps in ("rollback, update", "close, add")),
        ("postgresql", "flask closes", "commit, savepoint, failed savepoint"),
    ],
    indirect=["shop"],
)
def test_rows_that_nothing_commits_get_no_success_and_no_event(shop, kind, steps, caplog):
    def handler(call):
        call.attempt.publish("paid", {"n": 1})
        for step in steps.split(", "):
            (STEPS | OF_POSTGRESQL)[step](call)

    assert (shop.outcome(kind, handler), messages(shop.ref)) == ((500, None, UNTOUCHED), [])
    assert BOTH_WAYS_OUT in caplog.text


@pytest.mark.parametrize("autoflushes", [False, True])
@pytest.mark.parametrize("change", ["link", "unlink", "orphan", "disown"])
def test_a_relationship_that_adds_or_deletes_a_row_needs_a_commit(shop, change, autoflushes, caplog):
    def handler(call):
        wallet = call.wallet()
        wallet.notes, wallet.tags = [note := Note()], [Tag()]
        call.session.add(tag := Tag())
        call.session.commit()
        if change == "link":
            wallet.tags.append(tag)
        elif change == "disown":
            assert note.owner is wallet
            note.owner = None
        else:
            (wallet.tags if change == "unlink" else wallet.notes).pop()
        return autoflushes and STEPS["count"](call)

    assert shop.outcome("flask closes", handler) == (500, None, UNTOUCHED) and BOTH_WAYS_OUT in caplog.text


@pytest.mark.parametrize(
    ("shop", "kind"),
    [("postgresql", "flask closes"), ("postgresql", "async closes"), ("sqlite", "flask closes")],
    indirect=["shop"],
)
def test_only_a_statement_that_changes_a_row_needs_a_commit(shop, kind):
    def status(statement):
        def handler(call):
            call.pay(1)
            call.session.commit()
            locked = select(Wallet).where(Wallet.id.in_([call.ref, ""])).options(selectinload(Wallet.debits)).with_for_update()
            call.session.scalars(locked).one()
            with suppress(DBAPIError):
                call.sql(statement)

        return shop.outcome(kind, handler)[0]

    update, found = "UPDATE wallets SET balance = 1 WHERE id =", "WITH found AS (SELECT id FROM wallets WHERE id = :ref)"
    expected = {f"{update} ''": 200, "SELECT count(*) / 0 FROM wallets": 200, f"{found} SELECT * FROM found": 200}
    expected |= {f"{update} :ref RETURNING id": 500, f"{found} {update} (SELECT id FROM found)": 500}
    if shop.engine.name == "postgresql":
        expected |= {f"WITH paid AS ({update} {ref} RETURNING id) TABLE paid": code for ref, code in [("''", 200), (":ref", 500)]}
    assert {statement: status(statement) for statement in expected} == expected


@pytest.mark.parametrize("is_lazy", [True, False])
def test_a_mask_that_the_response_autoflushes_causes_only_a_warning(shop, is_lazy, caplog):
    class Shown(BaseModel):
        id: int
        amount: int

    def session():
        with Session(shop.engine) as opened:
            yield opened

    app, routes, database, ref = FastAPI(), Routes(shop.client), Depends(session), shop.new_wallet()
    routes.install(app)

    @app.post("/", response_model=Shown, dependencies=[Depends(routes.idempotent(account=lambda _: ref, database=database))])
    def pay(session=database):
        session.add(debit := Debit(wallet=ref, amount=30))
        session.commit()
        debit.amount = 0
        return debit if is_lazy else {"id": debit.id, "amount": debit.amount}

    _warn_once.cache_clear()
    http = httpx.AsyncClient(transport=httpx.ASGITransport(app))
    answer = shop.loop.run_until_complete(http.post("http://app/", headers={"idempotency-key": "k"}))
    assert (answer.json()["amount"], shop.rows(ref)[2], caplog.text.count("Debit.amount")) == (0, [30], 1)


@pytest.mark.parametrize("query", ["dynamic", "exec"])
def test_a_mask_before_a_query_that_flushes_by_itself_is_no_error(shop, query, monkeypatch):
    # SQLModel's session has such a method.
    monkeypatch.setattr(Session, "exec", Session.execute, raising=False)

    def handler(call):
        call.pay(1)
        call.session.commit()
        wallet = call.wallet()
        wallet.card = "****"
        return wallet.query_of_debits.count() if query == "dynamic" else len(call.session.exec(select(Debit.id).limit(1)).all())

    assert shop.outcome("flask closes", handler) == (200, 1, ("4242", 100, [1]))


def test_an_attribute_that_nothing_commits_causes_one_warning(shop, caplog):
    def handler(call):
        debit = call.pay(1)
        call.session.commit()
        debit.amount = 2

    _warn_once.cache_clear()
    for kind, amount, warnings in ("flask tears", 2, 0), ("flask closes", 1, 1), ("fastapi closes", 1, 1):
        assert shop.outcome(kind, handler) == (200, None, ("4242", 100, [amount]))
        assert caplog.text.count("Debit.amount") == warnings


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind.endswith(("commits", "tears"))])
def test_what_is_committed_after_the_handler_belongs_to_the_receipt(shop, kind):
    assert shop.outcome(kind, lambda call: [call.pay(1), call.session.commit(), call.pay(None)] and 1) == (500, None, UNTOUCHED)


@pytest.mark.parametrize(
    "commit",
    [
        lambda one: one.commit(),
        lambda one: one.exec_driver_sql("COMMIT"),
        lambda one: one.exec_driver_sql("SELECT ';'; COMMIT"),
        lambda one: one.connection.commit(),
        lambda one: [savepoint := one.begin_nested(), one.connection, savepoint.rollback(), one.connection.commit()],
    ],
)
def test_no_commit_gets_past_the_receipt(shop, commit):
    def handler(call):
        call.sql("SELECT pay(:ref)")
        with suppress(Exception):
            commit(call.session.connection())

    assert shop.outcome("once closes", handler) == (500, None, UNTOUCHED)
    assert "session.commit()" in str(shop.error)


@pytest.mark.parametrize(
    ("kind", "steps"), [("fastapi closes", ["add", "commit", "get"]), ("fastapi commits", ["add"]), ("fastapi begins", ["add"])]
)
def test_the_code_behind_a_dependency_finds_the_committed_rows(shop, kind, steps):
    assert shop.outcome(kind, refusing(steps, None))[2] == shop.found == ("4242", 100, [30])


@pytest.mark.parametrize("error", [ValueError(), HTTPException(409), HTTPException(303)], ids=repr)
@pytest.mark.parametrize("kind", [*KINDS[:9], "flask tears"])
def test_an_error_between_the_handler_and_its_commit_commits_nothing(shop, kind, error):
    def handler(call):
        call.pay(30)
        call.session.flush()
        call.attempt.publish("paid", {"n": 1})

    def check():
        raise error

    shop.check = check
    status, _, rows = shop.outcome(kind, handler)
    assert (status, rows, messages(shop.ref)) == (getattr(error, "status_code", 500) if "early" in kind else 500, UNTOUCHED, [])
    shop.check = lambda: None
    assert shop.outcome(kind, handler, is_retry=True) == (200, None, ("4242", 100, [30]))


@pytest.mark.parametrize("end", ["close", "rollback"])
def test_a_block_that_begins_after_a_read_commits(shop, end):
    found = shop.outcome("flask closes", lambda call: [call.wallet(), in_block(call, call.session.begin, 0), STEPS[end](call)][1])
    assert found == (200, 1, ("4242", 100, [11]))


def test_a_late_commit_that_fails_stores_no_success(shop):
    outcome = shop.outcome("flask catches", lambda call: [call.pay(1), call.session.commit(), call.pay(None)] and 1)
    assert outcome == (409, None, UNTOUCHED)
    assert onceward.once(shop.ref, "k", lambda: "free") == "free"


def test_a_removed_session_stays_in_the_receipt(shop):
    def handler(call):
        shop.scoped.info["user"] = "ann"
        shop.scoped.remove()
        shop.scoped.add(Debit(wallet=call.ref, amount=1))
        shop.scoped.commit()
        flask.abort(502 + len(shop.scoped.info))

    assert shop.outcome("flask closes", handler) == (502, None, UNTOUCHED)


def test_a_removed_session_outlasts_its_receipt_only_if_it_is_used_again(shop):
    scoped, debit = scoped_session(lambda: Session(shop.engine), str), Debit(wallet=(ref := shop.new_wallet()), amount=1)
    onceward.once(ref, "1", lambda: scoped.remove() or scoped.add(debit) or scoped.commit(), database=scoped)
    debit.amount = 2
    scoped.commit()
    onceward.once(ref, "2", scoped.remove, database=scoped)
    assert (shop.rows(ref)[2], scoped.registry.has()) == ([2], False)


def test_a_raised_redirect_never_hides_a_lost_commit(shop, caplog):
    def handler(call):
        call.pay(1)
        call.session.commit()
        raise HTTPException(303)

    assert shop.outcome("fastapi closes", handler) == (500, None, UNTOUCHED) and "return the 303" in caplog.text


def test_a_bind_sees_what_it_has_committed_if_the_receipt_covers_it(shop, caplog):
    shop.options = {"binds": {Wallet: shop.engine, Debit: shop.engine.execution_options(schema_translate_map={None: "public"})}}
    plain, keyed = compare(shop, "flask closes", ["add", "commit", "get", "count"])
    assert keyed == plain and plain[0] == 200
    assert compare(shop, "flask closes", ["get", "add", "commit", "count", "commit"])[1][:3] == (500, None, UNTOUCHED)
    assert "can't cover" in caplog.text


def test_listeners_send_the_same_tasks_or_none(shop):
    actions = {name: STEPS[name] for name in ("commit", "rollback", "close")} | {
        "append": lambda call: call.session.info.setdefault("tasks", deque()).append(call.pay(1).amount),
        "replace": lambda call: call.session.info.update(tasks=deque([call.pay(1).amount])),
        "forget": lambda call: call.session.info.pop("tasks", None),
    }

    def prepare(call):
        event.listen(call.session, "after_commit", lambda session: tasks.extend(session.info.pop("tasks", ())))
        event.listen(call.session, "after_rollback", lambda session: session.info.pop("tasks", None))

    shop.prepare, equal = prepare, 0
    for seed in range(FIRST_SEED, FIRST_SEED + SEEDS):
        steps, outcomes = ["append", "commit", *random.Random(seed).choices([*actions, "commit"], k=seed % 5)], []
        for is_keyed in (False, True):
            tasks = []
            outcome = shop.outcome("flask closes", lambda call, steps=steps: len([actions[one](call) for one in steps]), is_keyed)
            outcomes.append((*outcome, tasks))
        assert outcomes[1] in (outcomes[0], (500, None, UNTOUCHED, [])), steps
        equal += outcomes[0] == outcomes[1]
    assert equal >= SEEDS // 4


def test_a_background_task_has_the_settings_of_policies(shop):
    with shop.books.begin() as connection:
        connection.exec_driver_sql("CREATE POLICY own ON wallets USING (id = current_setting('app.tenant'))")
    shop.prepare = lambda call: call.sql("SELECT set_config('app.tenant', :ref, true)")
    update = "UPDATE wallets SET balance = 1 WHERE id = current_setting('app.tenant')"
    assert shop.outcome("fastapi begins", lambda call: call.later(call.sql, update)) == (200, None, ("4242", 1, []))


def test_a_serializable_handler_can_try_again(shop):
    def handler(call):
        for tries in range(3):
            with suppress(DBAPIError), call.session.begin():
                call.sql("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                call.wallet().balance -= 30
                if tries == 0:
                    with Session(shop.books) as other, other.begin():
                        other.get(Wallet, call.ref).balance = 50
                call.session.flush()
                return tries

    assert shop.outcome("flask closes", handler) == (200, 1, ("4242", 20, []))


@pytest.mark.parametrize("kind", KINDS[:9])
def test_a_kept_refusal_that_is_raised_is_committed(shop, kind):
    def handler(call):
        call.pay(1)
        call.attempt.keep()
        raise HTTPException(402)

    assert shop.outcome(kind, handler) == (402, None, ("4242", 100, [1]))


def test_more_requests_than_threads_and_connections_all_succeed(shop):
    async def flood():
        return await asyncio.gather(*(shop.post("fastapi closes", ref, is_keyed=number % 2) for number, ref in enumerate(refs)))

    shop.handler = lambda call: call.pay(1) and call.session.commit()
    refs = [shop.new_wallet() for _ in range(160)]
    assert shop.loop.run_until_complete(flood()) == [(200, None)] * 160


def test_a_request_without_a_key_that_holds_a_connection_waits_for_no_thread(shop):
    def handler(call):
        call.pay(1)
        call.session.flush()
        # No connection comes back until the pool is empty, and as many threads wait for it as the limiter allows.
        is_jammed.wait()

    async def flood():
        limiter = anyio.to_thread.current_default_thread_limiter()
        posts = [asyncio.ensure_future(shop.post("fastapi commits", ref, number % 3 == 0)) for number, ref in enumerate(refs)]
        await asyncio.to_thread(until, lambda: shop.engine.pool.checkedout() == 15 and limiter.borrowed_tokens >= 40)
        is_jammed.set()
        return await asyncio.gather(*posts)

    shop.handler, refs, is_jammed = handler, [shop.new_wallet() for _ in range(160)], threading.Event()
    assert shop.loop.run_until_complete(flood()) == [(200, None)] * 160


@pytest.mark.parametrize("way", ["translated", "search path", "listener", "binds"])
def test_a_tenant_has_its_rows_and_its_events(postgres, way):
    def handler(call):
        call.pay(1)
        call.later(call.pay, 2)

    database, path = postgres("flask"), 'SET LOCAL search_path = "a b:c"'
    database.rows('CREATE SCHEMA "a b:c"' + ("" if way == "search path" else "; DROP TABLE onceward_receipts"))
    with closing(Shop(database.url, "a b:c")) as shop:
        binds = {"bind": None, "binds": {Base: shop.books}}
        shop.options = {"translated": {"bind": shop.books}, "binds": binds}.get(way, {})
        if way == "search path":
            shop.prepare = lambda call: call.session.connection().exec_driver_sql(path)
        elif way == "listener":
            shop.prepare = lambda call: event.listen(call.session, "after_begin", lambda *given: given[2].exec_driver_sql(path))
        assert shop.outcome("fastapi begins", handler) == (200, None, ("4242", 100, [1, 2]))
        with shop.books.begin() as connection:
            connection.execute(RECEIPTS.update().values(unsent='[{"eventType": "paid", "eventId": "1", "payload": {"n": 1}}]'))
        assert (onceward.sweep(Session(shop.engine)).published, messages(shop.ref)) == (1, [{"n": 1}])


def test_a_second_database_is_only_read(shop):
    shop.options = {"bind": create_engine("sqlite://"), "binds": {Base: shop.engine}}
    RECEIPTS.create(shop.options["bind"])
    assert shop.outcome("once closes", lambda call: [call.wallet().balance, call.session.commit()][0]) == (200, 100, UNTOUCHED)
    assert shop.outcome("once closes", lambda call: call.pay(1) and call.session.commit()) == (500, None, UNTOUCHED)
    assert "can't cover" in str(shop.error)


@pytest.mark.parametrize("mode", ["create_savepoint", "conditional_savepoint"])
def test_the_transaction_of_a_test_stays_around_it(shop, mode):
    ref = shop.new_wallet()
    with shop.engine.connect() as connection, Session(connection, join_transaction_mode=mode) as session:
        connection.begin()
        for count in (1, 2):
            onceward.once(ref, name(), lambda: session.add(Debit(wallet=ref, amount=1)) or session.commit(), database=session)
            assert len(session.get(Wallet, ref).debits) == count
    assert shop.rows(ref) == UNTOUCHED
