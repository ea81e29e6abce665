"""Carries out the orders of `../scenarios`, with `threads` or `tasks`."""

import asyncio
import json
import sys
from concurrent.futures import ThreadPoolExecutor

from mock_node import Tasks, Threads

from onceward_client import AsyncOnceward, Onceward

OPTIONS = {"deadline": 30, "token": "secret\n"}
threads = ThreadPoolExecutor(1_000)


def told(decision):
    return "allowed" if decision.allowed else "denied"


def in_thread(app, nodes, action, key):
    try:
        match action:
            case "request":
                return app.get(key)
            case "hasty check":
                return told(threads.submit(app.client.check, "api", key).result(0.5))
            case "check with a new client":
                return told(Onceward(nodes, **OPTIONS).check("api", key))
            case "once":
                return app.client.once("ann", key, lambda: "done")
            case "close":
                return app.client.close() or "closed"
    except TimeoutError:
        return "gave up"


async def in_task(app, nodes, action, key):
    try:
        match action:
            case "request":
                return await app.request(key)
            case "hasty check":
                return told(await asyncio.wait_for(app.client.check("api", key), 0.5))
            case "check with a new client":
                return told(await AsyncOnceward(nodes, **OPTIONS).check("api", key))
            case "once":
                return await app.client.once("ann", key, lambda: "done")
            case "close":
                return await app.client.close() or "closed"
    except TimeoutError:
        return "gave up"


def start(app, *order):
    if isinstance(app, Threads):
        return threads.submit(in_thread, app, *order)
    return asyncio.run_coroutine_threadsafe(in_task(app, *order), app.loop)


app = None
for order in map(json.loads, sys.stdin):
    app = app or {"threads": Threads, "tasks": Tasks}[sys.argv[1]](order["nodes"], client=OPTIONS)
    calls = [start(app, order["nodes"], order["action"], key) for key in order["keys"]]
    print("results:", json.dumps([call.exception() or call.result() for call in calls], default=repr), flush=True)
