"""The clients' own parsers of HTTP/1.1, in Python and JavaScript, against h11 on generated answers."""

import json
import random
import subprocess
from itertools import pairwise
from pathlib import Path

import h11
import pytest

from onceward_client._transport.exchange import Exchange, Response
from onceward_client._transport.http1 import RoundTrip
from onceward_client._transport.node import Node

NOISE = ["\r", "\n", "\r\n", " ", "\t", ":", ",", ";", "+", "-", "_", "0", "1", "0x", "f", "\0", "\v", "\xa0", "\xb2", ""]
FRAMINGS = ["content-length: 3", "content-length: 3, 4", "transfer-encoding: chunked", "transfer-encoding: gzip"]


def valid(draw):
    pieces = ["".join(draw.choices("ab\r\n0\xff", k=draw.randint(1, 20))) for _ in range(draw.randrange(3))]
    body, status = "".join(pieces), draw.choice(["200 OK", "429", "503 ", "204 No Content"])
    headers = draw.sample(["X-A: b", "x-a:c:d ", "x-empty:", "Connection: keep-alive", "connection: x, Close"], draw.randrange(3))
    if "204" in status:
        body = ""
    elif draw.random() < 0.4:
        headers.append(draw.choice(["Transfer-Encoding: chunked", "transfer-encoding:Chunked"]))
        body = "".join(f"{len(piece):X}{draw.choice(['', ';a=b'])}\r\n{piece}\r\n" for piece in pieces)
        body += draw.choice(["0\r\n\r\n", "00\r\nc: d\r\n\r\n"])
    else:
        headers += [f"Content-Length: {len(body)}"] * draw.choice([0, 1, 1, 2])
    interim = draw.choice(["", "", "HTTP/1.1 103 Early Hints\r\nlink: a\r\n\r\n"])
    return interim + "\r\n".join([f"HTTP/1.{draw.choice('1110')} {status}", *headers, "", body])


def damaged(draw):
    text = valid(draw)
    at = draw.randrange(len(text) + 1)
    changed = text[:at] + draw.choice(NOISE) + text[at + draw.randrange(2) :]
    return draw.choice([changed, changed, changed, text[:at], text.replace("\r\n", f"\r\n{draw.choice(FRAMINGS)}\r\n", 1)])


def split(text, draw):
    cuts = sorted({0, len(text), *draw.choices(range(len(text) + 1), k=draw.choice([0, 2, 200]))})
    return [text[start:end] for start, end in pairwise(cuts)]


def by_h11(pieces):
    """Returns the status, a header, the body, and whether the connection can be used again. `None` is an error."""
    connection, body = h11.Connection(h11.CLIENT), b""
    connection.send(h11.Request(method="GET", target="/", headers=[("host", "node")]))
    connection.send(h11.EndOfMessage())
    try:
        for piece in [*pieces, ""]:
            connection.receive_data(piece.encode("latin-1"))
            while (event := connection.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Response):
                    status, header = event.status_code, b", ".join(value for name, value in event.headers if name == b"x-a")
                body += getattr(event, "data", b"")
                if isinstance(event, h11.EndOfMessage):
                    is_reusable = connection.their_state is h11.DONE and connection.trailing_data == (b"", False)
                    return [status, header.decode("latin-1"), body.decode("latin-1"), is_reusable]
    except h11.RemoteProtocolError:
        return None


def in_python(answers):
    node = Node("node", None)
    for pieces in answers:
        round_trip = RoundTrip(Exchange(node, "GET", "/", None, 1), is_kept=False)
        read = next(filter(None, (round_trip.feed(piece.encode("latin-1")) for piece in [*pieces, ""])))
        if isinstance(read, Response):
            yield [read.status_code, read.headers.get("x-a", ""), read._body.decode("latin-1"), round_trip.is_reusable]
        else:
            yield None


def in_javascript(answers):
    program = Path(__file__).parents[1] / "js/parse.mjs"
    return json.loads(subprocess.check_output(["node", program], input=json.dumps(answers).encode()))


@pytest.mark.parametrize("parse", [in_python, in_javascript])
@pytest.mark.parametrize("make", [valid, damaged])
def test_an_answer_is_read_as_h11_reads_it_and_only_a_damaged_one_is_refused(parse, make):
    draw = random.Random(1)
    answers = [split(make(draw), draw) for _ in range(1_000 if make is valid else 5_000)]
    for pieces, read in zip(answers, parse(answers), strict=True):
        if make is valid:
            assert read is not None and read == by_h11(pieces), "".join(pieces)
        elif read is not None:
            assert by_h11(pieces) in (read, [*read[:3], True]), "".join(pieces)
