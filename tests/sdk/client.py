"""Builds clients/python as its registry wants it, and uses it with a cluster.

client.py URL [URL ...]: the URLs of the nodes. It runs the code of the package's README. The exit status is 0 if that does
what the README says.
"""

import asyncio
import contextlib
import io
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx

PACKAGE = Path(__file__).parents[2] / "clients/python"


def install(into):
    """A build leaves files beside the sources, so it gets a copy."""
    source = into / "source"
    shutil.copytree(PACKAGE, source)
    run = lambda *command: subprocess.run([sys.executable, "-m", *command], check=True, stdout=subprocess.DEVNULL)
    run("build", "--no-isolation", "--outdir", str(into / "dist"), str(source))
    assert len(list((into / "dist").iterdir())) == 2, "a wheel and a source archive"
    (wheel,) = (into / "dist").glob("*.whl")
    run("pip", "install", "--quiet", "--no-deps", "--no-index", "--disable-pip-version-check", "--target", str(into / "site"), str(wheel))
    sys.path.insert(0, str(into / "site"))


def printed(code):
    out = io.StringIO()
    with contextlib.redirect_stdout(out):
        exec(code, {"__name__": "readme"})
    return out.getvalue().splitlines()


class Unreliable(BaseHTTPRequestHandler):
    """An API whose first answers don't stay."""

    keys = []
    answers = [503, 409, None, 201]

    def do_POST(self):
        self.keys.append(self.headers["idempotency-key"])
        status = self.answers[len(self.keys) - 1]
        if status is None:
            self.close_connection = True
            return
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


async def without_threads(AsyncOnceward, urls):
    """Of all that ask at once one does the work, and the event loop goes on."""
    done = []

    async def work():
        await asyncio.sleep(0.1)
        done.append(1)
        return len(done)

    async with AsyncOnceward(["http://127.0.0.1:1", *urls]) as onceward:
        results = await asyncio.gather(*(onceward.once("carol", "order-1", work) for _ in range(8)))
        assert (len(done), results) == (1, [1] * 8), (done, results)
        assert (await onceward.check("api", "carol")).allowed


def goes_to_leaders(Onceward, urls):
    """Once a client knows who leads a key, no node has to ask another one."""
    answers = []

    class Recording(httpx.HTTPTransport):
        def handle_request(self, request):
            answers.append(super().handle_request(request))
            return answers[-1]

    with Onceward(urls, transport=Recording()) as onceward:
        keys = [f"key-{number}" for number in range(12)]
        for _ in range(3):
            [onceward.check("api", key) for key in keys]
        detours = ["onceward-leader" in answer.headers for answer in answers]
        assert any(detours[:12]) and not any(detours[24:]), detours


def main(urls):
    with tempfile.TemporaryDirectory() as directory:
        install(Path(directory))
        first, *_, fake = re.findall(r"```python\n(.*?)```", (PACKAGE / "README.md").read_text(), re.DOTALL)
        assert len(first.splitlines()) <= 10, "ten lines that show it"
        said = printed(re.sub(r"\[\"http.*?\]", repr(urls), first))
        assert said[:2] == ["welcome"] * 2 and re.fullmatch(r"come back in \d+ s", said[2]), said
        assert said[3:] == ["{'paid': True}"], said
        printed(fake)

        from onceward_client import AsyncOnceward, Indeterminate, Onceward, call_once

        server = ThreadingHTTPServer(("127.0.0.1", 0), Unreliable)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        answer = call_once("POST", f"http://127.0.0.1:{server.server_port}/payments")
        assert answer.status_code == 201 and len(Unreliable.keys) == 4 and len(set(Unreliable.keys)) == 1, Unreliable.keys
        server.shutdown()

        # The first node doesn't exist, and of all that ask at once one does the work.
        done, results = [], []
        with Onceward(["http://127.0.0.1:1", *urls]) as onceward:
            work = lambda: done.append(1) or len(done)
            ask = lambda: results.append(onceward.once("bob", "order-1", work, fingerprint="1"))
            threads = [threading.Thread(target=ask) for _ in range(8)]
            [thread.start() for thread in threads]
            [thread.join() for thread in threads]
            assert (len(done), results) == (1, [1] * 8), (done, results)
            with contextlib.suppress(ZeroDivisionError):
                onceward.once("bob", "order-2", lambda: 1 / 0, lease=1.0)
            try:
                onceward.once("bob", "order-2", lambda: 2, lease=1.0)
                raise AssertionError("nobody knows whether it was done")
            except Indeterminate:
                pass
        asyncio.run(without_threads(AsyncOnceward, urls))
        goes_to_leaders(Onceward, urls)


main(sys.argv[1:])
