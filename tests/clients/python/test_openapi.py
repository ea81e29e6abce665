"""FastAPI's OpenAPI document shows the key's header and Onceward's responses, and keeps all that the application has in it."""

import copy
import json
import os
import subprocess
from pathlib import Path
from typing import Annotated, Any

import pytest
from fastapi import APIRouter, Depends, FastAPI, Header
from fastapi.openapi.utils import get_openapi
from pydantic import BaseModel
from starlette.testclient import TestClient

from onceward_client import AsyncOnceward, asgi
from onceward_client.fastapi import Routes

PLACES = ["route", "router", "include", "app", "middleware", "around"]
JSON, PROBLEM = "application/json", "application/problem+json"


class Order(BaseModel):
    amount: int


class Problem(BaseModel):
    detail: str


def ann(_: object) -> str:
    return "ann"


def shop(client: AsyncOnceward, place: str, **keys: Any) -> Any:
    routes = Routes(client)
    ours = [Depends(routes.limit("4/hour", key=ann)), Depends(routes.idempotent(account=ann, **keys))]
    at = {name: {"dependencies": ours if name == place else []} for name in PLACES}
    app, router = FastAPI(**at["app"]), APIRouter(**at["router"])

    @router.post("/orders", responses={409: {"model": Problem, "description": "Sold out"}}, **at["route"])
    def order(order: Order) -> Order:
        return order

    router.get("/orders", name="list", **at["route"])(lambda: [])
    router.delete("/orders/{number:int}", name="cancel", responses={"4XX": {"model": Problem}}, **at["route"])(lambda number: 0)
    app.include_router(router, prefix="/v1", **at["include"])
    app.post("/free", name="free")(lambda: None)
    if place == "around":
        return asgi.RateLimit(asgi.Idempotency(app, client, account=ann, **keys), client, "4/hour", key=ann)
    if place == "middleware":
        app.add_middleware(asgi.Idempotency, client, account=ann, **keys)
        app.add_middleware(asgi.RateLimit, client, "4/hour", key=ann)
    elif place:
        routes.install(app)
    return app


def document_of(app: Any) -> Any:
    return TestClient(app).get("/openapi.json").json()


def media_types(operation: Any) -> dict[str, list[str]]:
    return {status: list(response.get("content", ())) for status, response in operation["responses"].items() if status != "200"}


def headers(operation: Any) -> list[tuple[str, bool]]:
    return [(one["name"], one["required"]) for one in operation.get("parameters", ()) if one["in"] == "header"]


def contains(new: Any, old: Any) -> bool:
    if isinstance(old, dict):
        return all(name in new and contains(new[name], value) for name, value in old.items())
    return bool(new[: len(old)] == old if isinstance(old, list | str) else new == old)


@pytest.mark.parametrize("place", PLACES)
def test_the_document_shows_the_header_and_the_responses(fake_async: AsyncOnceward, place: str) -> None:
    app, plain = shop(fake_async, place), document_of(shop(fake_async, ""))
    document = document_of(app)
    orders, cancel = document["paths"]["/v1/orders"], document["paths"]["/v1/orders/{number}"]["delete"]
    assert (headers(orders["post"]), headers(orders["get"])) == ([("Idempotency-Key", False)], [])
    assert media_types(orders["post"]) == {"409": [JSON, PROBLEM], "422": [JSON, PROBLEM], "429": [PROBLEM]}
    assert media_types(orders["get"]) == {"429": [PROBLEM]}
    assert media_types(cancel) == {"4XX": [JSON]} | {status: [JSON, PROBLEM] for status in ("409", "422", "429")}
    assert (document["paths"]["/free"] == plain["paths"]["/free"]) == (place in PLACES[:3])
    assert contains(document, plain) and document_of(app) == document


@pytest.mark.parametrize("place", ["route", "middleware"])
@pytest.mark.parametrize(("more", "is_required"), [({}, True), ({"when": ann}, False)])
def test_the_header_follows_the_options(fake_async: AsyncOnceward, place: str, more: Any, is_required: bool) -> None:
    document = document_of(shop(fake_async, place, key_header="X-Key", required=True, **more))
    assert headers(document["paths"]["/v1/orders"]["post"]) == [("X-Key", is_required)]


@pytest.mark.parametrize("place", ["route", "middleware"])
def test_a_script_gets_the_same_document_without_a_request(fake_async: AsyncOnceward, place: str) -> None:
    from onceward_client.fastapi import extend_openapi

    app = shop(fake_async, place)
    if place == "middleware":
        extend_openapi(app)
    assert copy.deepcopy(app.openapi()) == document_of(app) == document_of(shop(fake_async, place))


def test_the_applications_own_header_document_and_refusal_stay(fake_async: AsyncOnceward) -> None:
    app, routes = FastAPI(), Routes(fake_async)
    routes.install(app)
    limited = routes.limit("1/s", refusal=lambda *_: "wait")

    @app.post("/", dependencies=[Depends(limited), Depends(routes.idempotent(account=ann))])
    def pay(idempotency_key: Annotated[str, Header()]) -> None:
        pass

    app.openapi = lambda: get_openapi(title="Own", version="1", routes=app.routes)
    document = document_of(app)
    operation = document["paths"]["/"]["post"]
    assert (document["info"]["title"], headers(operation)) == ("Own", [("idempotency-key", True)])
    assert media_types(operation)["429"] == []


def test_real_problems_have_the_documented_members(fake_async: AsyncOnceward) -> None:
    http = TestClient(app := shop(fake_async, "route"))
    schema = document_of(app)["components"]["schemas"]["OncewardProblem"]
    answers = [http.post("/v1/orders", json={"amount": amount}, headers={"idempotency-key": "k"}) for amount in range(5)]
    for answer, status in (answers[1], 422), (answers[4], 429):
        assert (answer.status_code, answer.headers["content-type"]) == (status, PROBLEM)
        assert {*schema["required"]} <= answer.json().keys() <= schema["properties"].keys()


CALLER = """
import createClient from "openapi-fetch";
import type { components, paths } from "./SCHEMA.js";
const api = createClient<paths>();
const { data, error } = await api.POST("/v1/orders", { body: { amount: 1 } });
export const used = [data?.amount, error?.detail?.length, await api.GET("/v1/orders"), await api.POST("/free")];
export const own: components["schemas"]["Problem"] = { detail: "Sold out" };
"""
NEW_CALLER = """
const keyed = await api.POST("/v1/orders", { body: { amount: 1 }, params: { header: { "Idempotency-Key": "k" } } });
export const wait: number | undefined = keyed.error && "code" in keyed.error ? keyed.error.retry_after_ms : 0;
"""


@pytest.mark.skipif("ONCEWARD_SDK_JAVASCRIPT" not in os.environ and "CI" not in os.environ, reason="it needs scripts/setup")
def test_a_generated_caller_still_compiles_and_can_send_a_key(fake_async: AsyncOnceward, tmp_path: Path) -> None:
    packages = tmp_path / "node_modules"
    packages.symlink_to(Path(os.environ["ONCEWARD_SDK_JAVASCRIPT"]) / "node_modules")
    for name, place, code in ("before", "", CALLER), ("after", "app", CALLER + NEW_CALLER):
        (tmp_path / f"{name}.json").write_text(json.dumps(document_of(shop(fake_async, place))))
        subprocess.check_call([packages / ".bin/openapi-typescript", f"{name}.json", "-o", f"{name}.d.ts"], cwd=tmp_path)
        (tmp_path / f"{name}-caller.mts").write_text(code.replace("SCHEMA", name))
    options = ["--noEmit", "--strict", "--skipLibCheck", "--module", "nodenext", "--target", "es2022"]
    subprocess.check_call([packages / ".bin/tsc", *options, "before-caller.mts", "after-caller.mts"], cwd=tmp_path)
