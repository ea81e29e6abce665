"""A resolver, and a server that plays a node or a balancer. Its behaviour is a function of each call."""

import asyncio
import json
import re
import socket
import struct
from collections import Counter
from contextlib import suppress
from itertools import count


class Resolver(asyncio.DatagramProtocol):
    def __init__(self):
        self.names, self.silent, self.lookups = {}, set(), Counter()

    def connection_made(self, transport):
        self._transport = transport

    def datagram_received(self, query, peer):
        labels, at = [], 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode().lower())
            at += 1 + length
        name, is_for_ipv4 = ".".join(labels), query[at + 1 : at + 3] == b"\0\1"
        self.lookups[name] += is_for_ipv4
        if name not in self.silent:
            addresses = self.names.get(name, []) if is_for_ipv4 else []
            head = query[:2] + struct.pack("!5H", 0x8180 if name in self.names else 0x8183, 1, len(addresses), 0, 0)
            records = [struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address) for address in addresses]
            self._transport.sendto(head + query[12 : at + 5] + b"".join(records), peer)


class Call:
    def __init__(self, server, connection, writer, head, body):
        self.server, self.writer, self.head, self.path, self.body = server, writer, head.lower(), head.split()[1], body
        #: Calls and connections are numbered from 0.
        self.number, self.connection = len(server.calls), connection

    def send(self, status, text="", *headers):
        head = "".join(f"{line}\r\n" for line in (f"HTTP/1.1 {status} x", f"content-length: {len(text)}", *headers))
        if not self.writer.is_closing():
            self.writer.write(f"{head}\r\n{text}".encode())

    def answer(self, status, body, *headers):
        self.send(status, json.dumps(body), "onceward-node: 1", *headers)


class Server:
    def __init__(self, address, port, behave, tls):
        self.address, self.port, self.behave, self._tls = address, port, behave, tls
        self.url = f"{'https' if tls else 'http'}://{address}:{port}"
        self.calls, self.open, self.most_open, self._numbers = [], set(), 0, count()

    async def start(self):
        self._listener = await asyncio.start_server(self._serve, self.address, self.port, ssl=self._tls, backlog=2_048)

    def stop(self):
        self._listener.close()
        for writer in self.open:
            writer.transport.abort()

    async def _serve(self, reader, writer):
        number = next(self._numbers)
        self.open.add(writer)
        self.most_open = max(self.most_open, len(self.open))
        with suppress(OSError, EOFError, asyncio.CancelledError):
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).decode()
                length = re.search(r"(?i)content-length: (\d+)", head)
                body = await reader.readexactly(int(length[1]) if length else 0)
                self.calls.append(Call(self, number, writer, head, json.loads(body or "{}")))
                self.behave(self.calls[-1])
        self.open.remove(writer)
        writer.transport.abort()


def decision(allowed):
    result = {"allowed": allowed, "limit": 1, "remaining": 0, "retry_after_ms": 60_000, "reset_after_ms": 60_000}
    return {"allowed": allowed, "results": [result]}


def is_batch_of_keys(call):
    return call.path.endswith("idempotency-batch")


def send_lines(call, count, *headers):
    """Answers the first `count` requests of a batch of keys."""
    statuses = [201 if "begin" in request else 200 for request in call.body["requests"][:count]]
    lines = [
        json.dumps({"index": index, "status": status, "state": "started", "token": 1}) for index, status in enumerate(statuses)
    ]
    call.send(200, "\n".join([*lines, ""]), "onceward-node: 1", "content-type: application/x-ndjson", *headers)


def requests_of(call, name):
    """The bodies of the begins, the completions or the abandons that a call carries."""
    items = call.body["requests"] if is_batch_of_keys(call) else [{call.path.rpartition("/")[2]: call.body}]
    return [item[name] for item in items if name in item]


def node(call, *headers):
    """All its buckets are empty, and all its keys are free."""
    if is_batch_of_keys(call):
        send_lines(call, len(call.body["requests"]), *headers)
    elif "requests" in call.body:
        lines = [json.dumps(decision(False) | {"index": index, "status": 429}) for index in range(len(call.body["requests"]))]
        call.send(200, "\n".join([*lines, ""]), "onceward-node: 1", "content-type: application/x-ndjson", *headers)
    elif "checks" in call.body:
        call.answer(429, decision(False), *headers)
    elif call.path.endswith("abandon"):
        call.answer(200, {"state": "abandoned"}, *headers)
    else:
        call.answer(201 if call.path.endswith("begin") else 200, {"state": "started", "token": 1}, *headers)


def slow(call):
    """A node that takes long enough for further calls to share a batch."""
    asyncio.get_running_loop().call_later(0.2, node, call)


def refusing(status, code):
    return lambda call: call.answer(status, {"code": code})


def overloaded(call):
    call.answer(503, {"code": "unavailable"})


def frozen(_):
    pass


def resetting(call):
    call.writer.transport.abort()


def proxy(status):
    return lambda call: call.send(status)


def shedding(status, *headers):
    return lambda call: call.send(status, f"<html><body><h1>{status}</h1></body></html>", "content-type: text/html", *headers)


def when(is_chosen, behave, otherwise=node):
    return lambda call: (behave if is_chosen(call) else otherwise)(call)
