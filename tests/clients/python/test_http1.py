"""How the client reads responses with httptools: against h11 on generated ones, and where httptools leaves a choice."""

import random
import re
from itertools import pairwise

import h11
import pytest

from onceward_client._transport.exchange import Exchange, Response
from onceward_client._transport.failures import Cause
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
        headers += [f"Content-Length: {len(body)}"] * draw.choice([0, 1, 1, 1])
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
                    rest, is_closed = connection.trailing_data
                    # httptools skips line breaks between two responses.
                    is_reusable = connection.their_state is h11.DONE and not (rest.strip(b"\r\n") or is_closed)
                    return [status, header.decode("latin-1"), body.decode("latin-1"), is_reusable]
    except h11.RemoteProtocolError:
        return None


def as_httptools_sees(pieces):
    """It skips line breaks before a status line, and takes any byte in the reason phrase. Neither has a meaning."""
    return re.sub(r"(\A|\r\n\r\n)[\r\n]*(HTTP/1\.. \d{3} ?)([^\r\n]*)", without_controls, "".join(pieces))


def without_controls(status_line):
    return status_line[1] + status_line[2] + re.sub("[\0\v]", "_", status_line[3])


def start():
    return RoundTrip(Exchange(Node("node", None), "GET", "/", None, 1), is_kept=False)


def by_client(pieces):
    round_trip = start()
    read = next(filter(None, (round_trip.feed(piece.encode("latin-1")) for piece in [*pieces, ""])))
    if isinstance(read, Response):
        return [read.status_code, read.headers.get("x-a", ""), read._body.decode("latin-1"), round_trip.is_reusable]
    return None


@pytest.mark.parametrize("make", [valid, damaged])
def test_an_answer_is_read_as_h11_reads_it_and_only_a_damaged_one_is_refused(make):
    draw = random.Random(1)
    for _ in range(1_000 if make is valid else 5_000):
        pieces = split(make(draw), draw)
        read = by_client(pieces)
        if make is valid:
            assert read is not None and read == by_h11(pieces), "".join(pieces)
        elif read is not None:
            assert (by_h11(pieces) or by_h11(as_httptools_sees(pieces))) in (read, [*read[:3], True]), "".join(pieces)


OK, CHUNKED = "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\na", "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n"


@pytest.mark.parametrize(
    ("first", "repeated"),
    [
        ("HTTP/1.1 200 ", "a"),
        ("HTTP/1.1 200 OK\r\nx-a: ", "a"),
        ("HTTP/1.1 200 OK\r\n", "x-a: a\r\n"),
        ("", "HTTP/1.1 103 Early Hints\r\n\r\n"),
        ("", "\r\n"),
        (CHUNKED + "1;", "a"),
        (CHUNKED + "0\r\n", "x-a: a\r\n"),
    ],
    ids=["reason", "value", "headers", "interim responses", "empty lines", "chunk extension", "trailers"],
)
def test_only_a_body_may_go_on_without_end(first, repeated):
    round_trip, more = start(), repeated * (1_000 // len(repeated))
    outcome = next(filter(None, (round_trip.feed(piece.encode()) for piece in [first + more, *[more] * 70])))
    assert outcome.cause is Cause.MALFORMED


@pytest.mark.parametrize(("size", "is_read"), [(65_536, True), (65_537, False)])
def test_a_head_has_64_kib_also_if_it_arrives_at_once(size, is_read):
    head = "HTTP/1.1 200 OK\r\ncontent-length: 200000\r\nx-a: ".ljust(size - 4, "a") + "\r\n\r\n"
    assert (by_client([head + "b" * 200_000]) is not None) == is_read


@pytest.mark.parametrize("rest", [OK.replace("200", "429"), "HTTP/1.1 2", "b"])
def test_what_follows_a_response_is_not_read_and_ends_the_connection(rest):
    assert by_client([OK + rest]) == [200, "", "a", False]


@pytest.mark.parametrize("framing", [*FRAMINGS, "content-length: 1"])
def test_a_second_framing_is_refused(framing):
    assert by_client([OK.replace("\r\n", f"\r\n{framing}\r\n", 1)]) is None


def test_a_trailer_is_no_header():
    assert by_client([CHUNKED + "1\r\na\r\n0\r\nx-a: b\r\n\r\n"]) == [200, "", "a", True]


def test_an_interrupt_during_a_callback_reaches_the_caller(monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr("onceward_client._transport.http1._Events.on_header", interrupt)
    with pytest.raises(KeyboardInterrupt):
        by_client([OK])
