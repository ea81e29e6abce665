"""A payment with only the required options, in Flask and in FastAPI."""

import os
from urllib.request import ProxyHandler, build_opener

from fastapi import FastAPI, Request
from flask import Flask, request

from onceward_client import AsyncOnceward, Onceward, asgi, wsgi

CLUSTER = os.environ["ONCEWARD_NODES"].split(), os.environ["TOKEN"]


def user(request):
    return request.headers.get("x-user")


def pay(order, attempt):
    build_opener(ProxyHandler({})).open(f"{os.environ['BANK']}/{order}").close()
    attempt.publish("paid", {"order": order})
    return {}


flask = Flask(__name__)
flask.wsgi_app = wsgi.Idempotency(flask.wsgi_app, Onceward(*CLUSTER), account=user)


@flask.post("/payments")
def pay_in_flask():
    return pay(request.args["order"], request.environ["onceward"]), 201


fastapi = FastAPI()
fastapi.add_middleware(asgi.Idempotency, AsyncOnceward(*CLUSTER), account=user)


@fastapi.post("/payments", status_code=201)
def pay_in_fastapi(order: str, request: Request):
    return pay(order, request.state.onceward)
