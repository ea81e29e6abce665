"""A node whose answers a test decides, and requests through the middleware without a server."""

import asyncio
import json
import socket
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

from onceward_client import AsyncOnceward, Onceward, asgi, wsgi

CHECK, BATCH = "/v1/limits/check", "/v1/limits/batch"


def wait_until(condition):
    end = time.monotonic() + 100
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.01)


def decision(allowed, **more):
    result = {"allowed": allowed, "remaining": 0, "retry_after_ms": 0 if allowed else 3_600_000} | more
    return 200 if allowed else 429, {"allowed": allowed, "results": [result]}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        self.server.connections.append(self.connection)
        with suppress(OSError):
            super().handle()

    def do_POST(self):
        node, content = self.server, self.rfile.read(int(self.headers["content-length"]))
        call = SimpleNamespace(path=self.path, headers=self.headers, body=json.loads(content), size=len(content))
        node.calls.append(call)
        node.thawed.wait()
        if whole := node.instead(call):
            self.answer(*whole)
        elif not self.path.endswith(BATCH):
            self.answer(*node.decide(call.body))
        else:
            self.head(200, {"content-type": "application/x-ndjson", "transfer-encoding": "chunked"})
            for index, body in enumerate(call.body["requests"]):
                status, answer = node.decide(body)
                line = json.dumps(answer | {"index": index, "status": status, "headers": {}}).encode() + b"\n"
                # A chunk may end within a line.
                self.wfile.write(b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in (line[:9], line[9:])))
            self.wfile.write(b"0\r\n\r\n")

    def answer(self, status, body):
        content = json.dumps(body).encode()
        self.head(status, {"content-length": len(content)})
        self.wfile.write(content)

    def head(self, status, headers):
        self.send_response(status)
        for name, value in (headers | self.server.own_headers).items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, *_):
        pass


class MockNode(ThreadingHTTPServer):
    """It refuses each check. `decide` gets the body of a check, and `instead` may answer a whole call."""

    request_queue_size = 1_024

    def __init__(self, host="127.0.0.1", tls=None):
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, 0), Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.decide, self.instead = lambda _: decision(False), lambda _: None
        self.own_headers, self.calls, self.connections = {"onceward-node": self.server_port}, [], []
        #: Without it, the node takes connections and says nothing.
        self.thawed = threading.Event()
        self.thawed.set()
        threading.Thread(target=self.serve_forever, args=(0.01,)).start()

    def server_bind(self):
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]

    def keys(self):
        """The key of each check that has arrived, except for probes."""
        bodies = [body for call in self.calls for body in call.body.get("requests", [call.body])]
        return [body["checks"][0]["key"] for body in bodies if "checks" in body and "mode" not in body]

    def die(self):
        """The port refuses connections, and stays taken, so that no other program gets the test's calls."""
        self.stop()
        self.socket = socket.socket()
        self.server_address = ("127.0.0.1", self.server_port)
        self.server_bind()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)

    def stop(self):
        self.shutdown()
        self.server_close()
        for connection in self.connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        self.thawed.set()


def user(request):
    return request.headers["x-user"]


class Threads:
    """An application behind the WSGI middleware."""

    def __init__(self, nodes, limit="1/hour", client=None, **options):
        def app(_, start_response):
            start_response("200 OK", [])
            return []

        self.client = Onceward(nodes, **client or {})
        self.app = wsgi.RateLimit(app, self.client, limit, key=user, **options)

    def get(self, name="ann"):
        heads = []
        self.app({"REQUEST_METHOD": "GET", "HTTP_X_USER": name}, lambda *head: heads.append(head))
        status = int(heads[0][0][:3])
        assert status != 503 or dict(heads[0][1])["retry-after"] == "1"
        return status

    def flood(self, names):
        with ThreadPoolExecutor(100) as threads:
            return Counter(threads.map(self.get, names))

    def close(self):
        self.client.close()


class Tasks:
    """An application behind the ASGI middleware."""

    def __init__(self, nodes, limit="1/hour", client=None, new_loop=asyncio.new_event_loop, **options):
        async def app(scope, receive, send):
            await send({"type": "http.response.start", "status": 200})

        self.client, self.loop = AsyncOnceward(nodes, **client or {}), new_loop()
        self.app = asgi.RateLimit(app, self.client, limit, key=user, **options)
        self._thread = threading.Thread(target=self.loop.run_forever)
        self._thread.start()

    async def request(self, name):
        sent = []

        async def send(message):
            sent.append(message)

        await self.app({"type": "http", "method": "GET", "path": "/", "headers": [(b"x-user", name.encode())]}, None, send)
        assert sent[0]["status"] != 503 or dict(sent[0]["headers"])[b"retry-after"] == b"1"
        return sent[0]["status"]

    def run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result()

    def get(self, name="ann"):
        return self.run(self.request(name))

    def flood(self, names, meanwhile=lambda: None):
        async def flood():
            requests = asyncio.gather(*map(self.request, names))
            meanwhile()
            return Counter(await requests)

        return self.run(flood())

    def close(self):
        self.run(self.client.close())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
        self.loop.close()
