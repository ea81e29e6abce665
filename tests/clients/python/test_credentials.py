"""The options `ca`, `token` and `token_file`."""

import asyncio
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx
import pytest
import trustme
from mock_node import MockNode

from onceward_client import AsyncOnceward, Onceward, Unavailable

Start = Callable[..., Any]
direct = pytest.mark.parametrize("limited", ["threads", "tasks"], indirect=True)


def tokens_at(node: MockNode) -> list[str]:
    return [call.headers["authorization"].removeprefix("Bearer ") for call in node.calls]


def new_ca(path: Path) -> ssl.SSLContext:
    """Writes the file of a CA, and returns the settings of a server with one of its certificates."""
    ca, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(tls)
    path.write_bytes("# Főtanúsítvány\n".encode() + ca.cert_pem.bytes())
    return tls


@direct
def test_a_ca_counts_only_for_its_client_and_replaces_all_others(
    limited: Start, mock_node: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = mock_node(tls=new_ca(tmp_path / "right")).url.replace("http", "https")
    new_ca(tmp_path / "wrong")
    right, wrong = (limited([url], client={"ca": tmp_path / name}, timeout=30) for name in ("right", "wrong"))
    assert [right.get(), wrong.get(), limited([url], timeout=30).get(), right.get()] == [429, 503, 503, 429]
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "right"))
    assert wrong.get() == 503


def test_a_ca_counts_for_calls_through_httpx(mock_node: Start, tmp_path: Path) -> None:
    url, call = mock_node(tls=new_ca(ca := tmp_path / "ca")).url.replace("http", "https"), ("POST", "/v1/limits/check", {})

    async def request() -> httpx.Response:
        async with AsyncOnceward(url, ca=str(ca), deadline=60) as client:
            return await client.request(*call)

    with Onceward(url, ca=ca, deadline=60) as client:
        assert client.request(*call).status_code == asyncio.run(request()).status_code == 429


def test_a_function_gives_the_token_of_each_call(limited: Start, mock_node: Start) -> None:
    node, tokens = mock_node(), ["second\n", "first"]
    app = limited([node.url], client={"token": tokens.pop}, timeout=30)
    assert (app.get(), app.get(), tokens_at(node)) == (429, 429, ["first", "second"])


@pytest.mark.parametrize("limited", ["tasks"], indirect=True)
def test_a_coroutine_function_is_awaited_until_the_timeout(limited: Start, mock_node: Start) -> None:
    node = mock_node()
    assert limited([node.url], client={"token": lambda: asyncio.sleep(0, "secret")}, timeout=30).get() == 429
    assert limited([node.url], client={"token": lambda: asyncio.sleep(3_600)}, timeout=0.05).get() == 503
    assert tokens_at(node) == ["secret"]


@pytest.mark.parametrize("function", [lambda: int("secret"), lambda: "secret\r\nx: y", lambda: b"secret", str, lambda: None])
def test_a_function_that_gives_no_token_is_no_outage_and_leaks_nothing(
    limited: Start, mock_node: Start, function: Start, caplog: pytest.LogCaptureFixture
) -> None:
    node = mock_node()
    node.die()
    assert limited([node.url], client={"token": function}, fail_open=True).get() == 503
    with pytest.raises(Unavailable, match="option token") as raised:
        Onceward(node.url, function, deadline=0).check("1/s", "ann")
    assert "option token" in caplog.text and "secret" not in caplog.text + str(raised.value)


def test_a_file_is_read_once_a_second_and_its_last_token_is_kept(
    limited: Start, mock_node: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node, file, now = mock_node(), tmp_path / "token", [0.0]
    monkeypatch.setattr("onceward_client._tokens.monotonic", lambda: now[0])
    file.write_bytes(b"\xef\xbb\xbf first\r\n")
    app = limited([node.url], client={"token_file": file}, timeout=30)
    for now[0], content in [(0.9, "second"), (1, "second"), (2, ""), (3, None), (4, "second\nline"), (5, "third")]:
        file.unlink(missing_ok=True)
        if content is not None:
            file.write_text(content)
        app.get()
    assert tokens_at(node) == ["first", *["second"] * 4, "third"]
    assert caplog.text.count("keeps its last token") == 1 and "second" not in caplog.text


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"ca": "missing"}, "PEM file"),
        ({"ca": ""}, "PEM file"),
        ({"ca": "token"}, "has none"),
        ({"ca": "damaged"}, "PEM file"),
        ({"ca": True}, "path of a PEM file"),
        ({"ca": "-----BEGIN CERTIFICATE-----"}, "path of a PEM file"),
        ({"ca": "ca", "transport": httpx.MockTransport(print)}, "either a transport or ca"),
        ({"token": "secret", "token_file": "token"}, "either token or token_file"),
        ({"token": asyncio.sleep}, "plain function"),
        ({"token_file": "missing"}, "can't be read"),
        ({"token_file": "empty"}, "has no token"),
        ({"token_file": 0}, "path of a file"),
    ],
)
def test_a_mistake_is_refused_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any], message: str
) -> None:
    monkeypatch.chdir(tmp_path)
    new_ca(Path("ca"))
    damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"
    for name, content in {"token": "secret", "empty": "\n", "damaged": damaged}.items():
        Path(name).write_text(content)
    with pytest.raises((TypeError, ValueError), match=message):
        Onceward("https://fake", **options)
