import asyncio
import os
import socket
import threading
import uuid
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import httpx
import hypercorn.asyncio
import pytest
import uvicorn
from mock_node import MockNode, Tasks, Threads

from onceward_client import AsyncOnceward, Onceward
from onceward_client._backlog import _backlogs
from onceward_client._calls import take
from onceward_client._key_memory import memory
from onceward_client.testing import FakeCluster


@pytest.fixture(autouse=True)
def without_earlier_counts():
    """The fallback's counts belong to the process, and a mock may get the port of an earlier one."""
    memory.counts.clear()


@pytest.fixture(autouse=True)
def without_later_retries():
    """A client that isn't closed would call the port of its mock until the last test has ended."""
    yield
    for backlog in _backlogs.copy():
        take(backlog.finish(0))


@pytest.fixture
def nodes():
    return os.environ["ONCEWARD_NODES"].split()


@pytest.fixture
def onceward(nodes):
    with Onceward(nodes, deadline=30) as client:
        yield client


@pytest.fixture
def account():
    return uuid.uuid4().hex


@pytest.fixture
def api():
    """A server that gives its `answers` in turn, repeats the last one, and records the `requests`."""
    state = SimpleNamespace(answers=[(201, {}, b"")], requests=[])

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            status, headers, answer = state.answers[min(len(state.requests), len(state.answers) - 1)]
            state.requests.append(SimpleNamespace(path=self.path, headers=self.headers, body=body))
            self.send_response(status)
            for name, value in (headers | {"content-length": len(answer)}).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(answer)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        state.url = f"http://127.0.0.1:{server.server_port}"
        yield state
        server.shutdown()


@pytest.fixture
def ending():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def mock_node(ending):
    """Starts a node whose answers the test decides."""

    def start(**options):
        node = MockNode(**options)
        ending.callback(node.stop)
        return node

    return start


@pytest.fixture(params=["threads", "tasks", "threads with a transport", "tasks with a transport"])
def limited(request, ending):
    """Starts an application behind a limit, with each kind of connection."""
    kind, transport = (Threads, httpx.HTTPTransport) if "threads" in request.param else (Tasks, httpx.AsyncHTTPTransport)

    def start(nodes, *arguments, client=None, **options):
        own = {"transport": transport(verify=False)} if "transport" in request.param else {}
        app = kind(nodes, *arguments, client=own | (client or {}), **options)
        ending.callback(app.close)
        return app

    return start


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def fake(cluster):
    return Onceward("http://fake", transport=cluster)


@pytest.fixture
def fake_async(cluster):
    return AsyncOnceward("http://fake", transport=cluster)


@pytest.fixture(params=["uvicorn", "hypercorn"])
def serve(request, ending):
    """Serves an ASGI application in a thread, and returns a client for it."""

    def start(app):
        listener, stopped = socket.create_server(("127.0.0.1", 0)), threading.Event()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        if request.param == "uvicorn":
            server = uvicorn.Server(uvicorn.Config(app, lifespan="off", log_config=None, timeout_graceful_shutdown=1))
            serving, stop = server.serve([listener]), lambda: setattr(server, "should_exit", True)
        else:
            config = hypercorn.Config.from_mapping(bind=[f"fd://{listener.detach()}"], graceful_timeout=1, errorlog=None)
            serving = hypercorn.asyncio.serve(app, config, shutdown_trigger=lambda: asyncio.to_thread(stopped.wait))
            stop = stopped.set
        thread = threading.Thread(target=asyncio.run, args=(serving,))
        thread.start()
        ending.callback(thread.join)
        ending.callback(stop)
        return ending.enter_context(httpx.Client(base_url=url, timeout=100, transport=httpx.HTTPTransport()))

    return start
