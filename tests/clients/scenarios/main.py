"""Runs each scenario against a process of its own of a driver. The arguments are a scheme and that driver."""

import asyncio
import json
import os
import re
import ssl
import sys
import tempfile
import traceback
from contextlib import AsyncExitStack, closing, suppress
from itertools import count
from subprocess import PIPE

import trustme
from servers import Resolver, Server
from table import SCENARIOS

SCHEME, *DRIVER = sys.argv[1:]
AT_A_TIME = 8
# This only ends a scenario that hangs.
SCENARIO_MAX = 120
CA = trustme.CA()
numbers = count(1)


class World:
    """What one scenario has: a name, servers that share a port, and the driver."""

    def __init__(self, resolver, driver, ending):
        number = next(numbers)
        self.resolver, self._driver, self.ending = resolver, driver, ending
        self.name, self.port = f"nodes-{number}.test", 10_000 + number
        self.named = f"{SCHEME}://{self.name}:{self.port}"
        #: The URLs that the client gets.
        self.urls = []
        self._hosts = count(1)

    def address(self):
        """Gives the name one more address."""
        address = f"127.0.1.{next(self._hosts)}"
        self.resolver.names.setdefault(self.name, []).append(address)
        return address

    async def server(self, behave, certified=None):
        address, tls = self.address(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) if certified or SCHEME == "https" else None
        if tls:
            CA.issue_cert(*[certified] if certified else [self.name, address]).configure_cert(tls)
        server = Server(address, self.port, behave, tls)
        await server.start()
        self.ending.callback(server.stop)
        self.urls.append(server.url)
        return server

    async def without_http(self, reply):
        """Listens, answers the first bytes of each connection with these, and closes it."""

        async def serve(reader, writer):
            with suppress(OSError, asyncio.CancelledError), closing(writer):
                if reply is not None:
                    await reader.read(1 << 16)
                    writer.write(reply)

        self.ending.callback((await asyncio.start_server(serve, self.address(), self.port)).close)
        self.urls = [self.named]

    async def do(self, action, keys):
        self._driver.stdin.write(json.dumps({"nodes": self.urls, "action": action, "keys": keys}).encode() + b"\n")
        while b"results: " not in (line := await self._driver.stdout.readline()):
            assert line, "the driver has ended"
        return json.loads(line.partition(b"results: ")[2])

    async def at_once(self, times, action="request"):
        """Returns the results that occur. Each call has a new key, so that the middleware refuses none by itself."""
        return set(await self.do(action, [f"key-{next(numbers)}" for _ in range(times)]))

    async def in_turn(self, times, action="request"):
        return {result for _ in range(times) for result in await self.at_once(1, action)}


async def passes(name, scenario, resolver, turns):
    async with turns, AsyncExitStack() as ending:
        log = ending.enter_context(tempfile.TemporaryFile("w+"))  # noqa: SIM115
        driver = await asyncio.create_subprocess_exec("nice", "-n2", *DRIVER, stdin=PIPE, stdout=PIPE, stderr=log)
        try:
            await asyncio.wait_for(scenario(World(resolver, driver, ending)), SCENARIO_MAX)
            return True
        except Exception:
            log.seek(0)
            print(f"FAILED over {SCHEME}: {name}\n{traceback.format_exc(-2, chain=False)}{log.read(2_000)}", flush=True)
            return False
        finally:
            if driver.returncode is None:
                driver.kill()
            await driver.wait()


async def main():
    # A handshake that gets no processor time would be a real failure. The servers also come before the drivers.
    with suppress(PermissionError):
        os.nice(-10)
    _, resolver = await asyncio.get_running_loop().create_datagram_endpoint(Resolver, ("127.0.0.1", 53))
    chosen = [pair for pair in SCENARIOS.items() if re.search(os.environ.get("ONCEWARD_SCENARIOS", ""), pair[0])]
    turns = asyncio.Semaphore(AT_A_TIME)
    with CA.cert_pem.tempfile() as path:
        os.environ.update(SSL_CERT_FILE=path, NODE_EXTRA_CA_CERTS=path, DENO_CERT=path)
        # All servers share this thread, and hundreds of handshakes would freeze those of the other scenarios.
        crowds = [pair for pair in chosen if SCHEME == "https" and "share_few_connections" in pair[0]]
        results = await asyncio.gather(*(passes(*pair, resolver, turns) for pair in chosen if pair not in crowds))
        results += [await passes(*pair, resolver, turns) for pair in crowds]
    print(f"{sum(results)} of {len(results)} scenarios have passed over {SCHEME}")
    return 0 if results and all(results) else 1


sys.exit(asyncio.run(main()))
