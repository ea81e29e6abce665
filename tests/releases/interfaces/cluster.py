"""Runs nodes of any release on loopback. It uses only the settings and commands that every release has."""

import contextlib
import http.client
import json
import os
import socket
import subprocess
import tempfile
import time
from pathlib import Path

# Each process has a loopback address of its own, so parallel runs can use the same ports.
HOST = socket.inet_ntoa((127 << 24 | 1 << 23 | os.getpid()).to_bytes(4, "big"))
# The ports of node N are N higher. They are below those of the other tests, and below the ephemeral ones.
HTTP_PORT, PEER_PORT, GATE_PORT, ENVOY_PORT = 14000, 14100, 14200, 14300
# This is long enough for anything that ever happens.
TIMEOUT_S = 120


def run(program, *args, variables=None, directory=None):
    """Runs a command that ends by itself. It gets no environment besides `variables`."""
    return subprocess.run(
        [program, *args], env=variables or {}, cwd=directory, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )


def request(method, path, body=None, port=HTTP_PORT, headers=None):
    """Sends one request to node 1, and returns the status and the text of the response."""
    with contextlib.closing(http.client.HTTPConnection(HOST, port + 1, timeout=TIMEOUT_S)) as connection:
        headers = (headers or {}) | ({} if body is None else {"content-type": "application/json"})
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def call(method, path, body=None, until=lambda status, text: status < 300):
    """Repeats a request until its response is the expected one, and returns the text."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        status, text = request(method, path, body)
        if until(status, text):
            return text
        if 400 <= status < 500 or time.monotonic() > deadline:
            raise RuntimeError(f"{method} {path}: {status} {text}")
        time.sleep(0.05)


@contextlib.contextmanager
def start(program, size, listeners=()):
    """Yields the processes of a cluster whose node 1 is ready. `listeners` has pairs of a further section and its port."""
    with tempfile.TemporaryDirectory() as directory:
        files = [write_settings(Path(directory), node, size, listeners) for node in range(1, size + 1)]
        founded = run(program, "init", "--config", files[0])
        if founded.returncode != 0:
            raise RuntimeError(f"init: {founded.stderr}")
        nodes = []
        try:
            for file in files:
                nodes.append(subprocess.Popen([program, "start", "--config", file], env={}, stdout=subprocess.DEVNULL))
            wait_until_listening(nodes)
            call("GET", "/readyz")
            yield nodes
        finally:
            kill(nodes)


def kill(nodes):
    for node in nodes:
        node.kill()
        node.wait()


def write_settings(directory, node, size, listeners):
    lines = [
        f"node.id = {node}",
        f"node.data_dir = {json.dumps(str(directory / str(node)))}",
        'peers.secret = "only for the test of interfaces"',
        "storage.min_free_bytes = 0",
        'log.level = "error"',
        "cluster.data_shards = 1",
    ]
    for section, port in [("http", HTTP_PORT), ("peers", PEER_PORT), *listeners]:
        # This fails if another program has the port, so that no request goes to that program.
        socket.create_server((HOST, port + node)).close()
        lines.append(f'{section}.listen = "{HOST}:{port + node}"')
        if section == "gates":
            lines.append(f'gates.upstreams = ["http://{HOST}:*"]')
    for member in range(1, size + 1):
        lines += ["[[cluster.nodes]]", f"id = {member}"]
        lines += [f'http_address = "{HOST}:{HTTP_PORT + member}"', f'peer_address = "{HOST}:{PEER_PORT + member}"']
    file = directory / f"{node}.toml"
    file.write_text("\n".join(lines))
    return file


def wait_until_listening(nodes):
    deadline = time.monotonic() + TIMEOUT_S
    while all(node.poll() is None for node in nodes) and time.monotonic() < deadline:
        with contextlib.suppress(ConnectionRefusedError):
            return socket.create_connection((HOST, HTTP_PORT + 1)).close()
        time.sleep(0.05)
    raise RuntimeError(f"node 1 doesn't listen; the exit statuses are {[node.poll() for node in nodes]}")
