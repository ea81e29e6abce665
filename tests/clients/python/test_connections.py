"""The client's own connections: URLs, TLS, HTTP/1.1, event loops and greenlets."""

import asyncio
import json
import socket
import socketserver
import ssl
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import trustme
from mock_node import BATCH, CHECK, decision

from onceward_client import AsyncOnceward, Onceward

direct = pytest.mark.parametrize("limited", ["threads", "tasks"], indirect=True)
REFUSAL = json.dumps(decision(False)[1]).encode()


def test_a_node_without_a_scheme_is_asked_over_http(limited, mock_node):
    assert limited([f"localhost:{mock_node().server_port}"], timeout=30).get() == 429


@pytest.mark.parametrize(
    "url", ["", "ftp://a", "http://", "http:/a", "http//a", "a:port", "a:70000", "a b", "http://a?b", "a:1,b:2", "a,b", None, 1]
)
def test_any_other_bad_url_is_an_error(url):
    with pytest.raises((TypeError, ValueError), match="http://localhost:4001"):
        Onceward([url])


def test_a_token_cannot_add_headers():
    with pytest.raises(ValueError, match="line break"):
        Onceward("http://fake", "secret\r\nx-other: 1")


def test_a_url_may_have_a_path_and_a_user(limited, mock_node):
    node = mock_node()
    assert limited([f"{node.url}/a%20b/"], client={"token": "secret"}, timeout=30).get() == 429
    assert limited([node.url.replace("//", "//ann:p%40ss@")], timeout=30).get() == 429
    assert [(call.path, call.headers["authorization"], call.headers["host"]) for call in node.calls] == [
        (f"/a%20b{CHECK}", "Bearer secret", node.url[7:]),
        (CHECK, "Basic YW5uOnBAc3M=", node.url[7:]),
    ]


@direct
def test_a_node_may_have_an_ipv6_address(limited, mock_node):
    try:
        node = mock_node(host="::1")
    except OSError:
        pytest.skip("this machine has no IPv6")
    assert limited([f"http://[::1]:{node.server_port}"], timeout=30).get() == 429
    assert node.calls[0].headers["host"] == f"[::1]:{node.server_port}"


@direct
def test_a_certificate_must_be_trusted_and_a_wrong_one_is_no_outage(limited, mock_node, monkeypatch, tmp_path):
    ca, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("localhost").configure_cert(tls)
    ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    node = mock_node(tls=tls)
    named, numbered = f"https://localhost:{node.server_port}", f"https://127.0.0.1:{node.server_port}"
    assert limited([named], timeout=30).get() == 503
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    assert (limited([numbered], timeout=30).get(), node.calls) == (503, [])
    app = limited([named], timeout=30)
    assert app.flood(["ann", "bob"] * 5) == {429: 10}
    node.die()
    assert app.get("eve") == 200


@direct
@pytest.mark.parametrize(
    ("answer", "status"),
    [
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 429 x\r\nContent-Length: %d\r\n\r\n%b" % (len(REFUSAL), REFUSAL), 429),
        (b"HTTP/1.1 429 x\r\nTransfer-Encoding: chunked\r\n\r\n%x;a=b\r\n%b\r\n0\r\nc: d\r\n\r\n" % (len(REFUSAL), REFUSAL), 429),
        (b"HTTP/1.0 429 x\r\n\r\n" + REFUSAL, 429),
        (b"HTTP/1.1 429 x\r\ncontent-length: 999\r\n\r\n" + REFUSAL, 503),
        (b"HTTP/1.1 429 x\r\ncontent-length: -1\r\n\r\n", 503),
        (b"-ERR unknown command\r\n", 503),
        (b"", 200),
    ],
    ids=["interim", "chunked", "until closed", "cut off", "bad length", "no HTTP", "nothing"],
)
def test_an_answer_may_arrive_byte_by_byte(limited, mock_node, answer, status):
    class Dripping(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with suppress(ConnectionError):
                while self.request.recv(1 << 16)[-1:] not in b"}":
                    pass
                for byte in answer:
                    self.request.send(bytes([byte]))
                    threading.Event().wait(0.0002)

    node = mock_node()
    node.RequestHandlerClass = Dripping
    assert limited([node.url], timeout=30).get() == status


def test_one_client_serves_the_loops_of_several_threads(mock_node):
    node = mock_node()
    node.decide = lambda body: decision(True, remaining=int(body["checks"][0]["key"]))
    client = AsyncOnceward(node.url, deadline=60)

    async def remaining(numbers):
        async with client:
            return [one.remaining for one in await asyncio.gather(*(client.check("api", str(number)) for number in numbers))]

    groups = [list(range(start, start + 50)) for start in range(0, 400, 50)]
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda numbers: asyncio.run(remaining(numbers)), groups)) == groups


def test_greenlets_share_batches_and_one_that_is_killed_harms_no_other(mock_node):
    node = mock_node()
    node.decide = lambda body: decision(True, remaining=int(body["checks"][0]["key"]))
    node.instead = lambda call: (200, {}) if call.path.endswith("refund") else None
    code = f"""
        from gevent import monkey
        monkey.patch_all()
        import gevent
        from onceward_client import Onceward
        client = Onceward({node.url!r}, deadline=60)
        greenlets = [gevent.spawn(client.check, "api", str(number)) for number in range(500)]
        gevent.sleep(0)
        gevent.killall(greenlets[:2])
        assert [greenlet.get().remaining for greenlet in greenlets[2:]] == list(range(2, 500))
    """
    subprocess.run([sys.executable, "-c", textwrap.dedent(code)], check=True)
    assert BATCH in [call.path for call in node.calls] and len(node.connections) <= 33
