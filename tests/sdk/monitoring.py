"""Runs each query of cluster/monitoring against a real Prometheus that watches a cluster.

monitoring.py URL [URL ...]: the URLs of the nodes. The exit status is 0 if every query finds data.
"""

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit

import httpx

FILES = Path(__file__).parents[2] / "cluster/monitoring"
#: Until each query has its data.
FOUND_MAX_S = 60


def queries():
    """The queries of the board and of the alerts. An alert finds nothing on a healthy cluster, so its threshold is left out."""
    for panel in json.loads((FILES / "grafana.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"].replace("$__rate_interval", "1m").replace("$cluster", "local")
    text = re.sub(r">-\n\s+", "", (FILES / "alerts.yml").read_text())
    text = re.sub(r"\n\s+(/|-|\*|unless|count) ", r" \1 ", text)
    cases = (FILES / "alerts.test.yml").read_text()
    alerts = re.findall(r"- alert: (\w+)\n\s+expr: (.*)", text)
    assert len(alerts) == text.count("- alert:")
    for name, expr in alerts:
        for cluster in "fires", "silent":
            assert f'"{name}",alertstate="firing",onceward_cluster="{cluster}"' in cases, f"{name} has no case that is {cluster}"
        # What silences an alert holds on a healthy cluster.
        expr, *exceptions = expr.split(" unless on (onceward_cluster) ")
        yield from ((name, exception) for exception in exceptions)
        measured, count = re.subn(r" (==|>|<) [\d.]+$", "", expr)
        assert count == 1, f"{name} has no threshold"
        yield name, measured


def life(urls):
    """Something for every metric."""
    with httpx.Client() as http:
        ask = lambda method, url, body: http.request(method, url, json=body)
        ask("PUT", f"{urls[0]}/v1/policies/api", {"rate": "5/s"}).raise_for_status()
        ask("POST", f"{urls[0]}/api/v1/app?get_if_exists=true", {"name": "Shop", "uid": "shop"}).raise_for_status()
        ask("POST", f"{urls[0]}/api/v1/app/shop/endpoint", {"url": "http://127.0.0.1:9/"}).raise_for_status()
        route = {"path": "/hooks", "receive": {"scheme": {"token": {"query": "t"}}, "secrets": ["a"]}}
        ask("PUT", f"{urls[0]}/v1/gates/shop", {"upstream": "http://127.0.0.1:9", "routes": [route]}).raise_for_status()
        with tempfile.TemporaryDirectory() as backups:
            subprocess.run([os.environ["ONCEWARD_BIN"], "backup", "--to", backups, "--url", urls[0]], check=True, capture_output=True)
        while True:
            ask("POST", f"{os.environ['GATE']}/hooks?t=a", {}).raise_for_status()
            for url in urls:
                ask("POST", f"{url}/v1/limits/check", {"checks": [{"policy": "api", "key": "alice"}]})
                ask("POST", f"{url}/v1/limits/check", {"checks": [{"policy": "deleted", "key": "alice"}]})
                key = {"account": "shop", "key": str(time.time()), "fingerprint": "f"}
                ask("POST", f"{url}/v1/idempotency/begin", key).raise_for_status()
                ask("POST", f"{url}/api/v1/app/shop/msg", {"eventType": "a.b", "payload": {}}).raise_for_status()
            yield


def main(urls):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory() as directory:
        targets = json.dumps([urlsplit(url).netloc for url in urls])
        config = (FILES / "prometheus.yml").read_text().replace("15s", "1s")
        config = re.sub(r"targets: \[.*\]", f"targets: {targets}", config).replace("alerts.yml", str(FILES / "alerts.yml"))
        file = Path(directory) / "prometheus.yml"
        file.write_text(config)
        subprocess.run(["promtool", "check", "config", str(file)], check=True, stdout=subprocess.DEVNULL)
        subprocess.run(["promtool", "test", "rules", str(FILES / "alerts.test.yml")], check=True)
        options = [f"--config.file={file}", f"--storage.tsdb.path={directory}/data", f"--web.listen-address=127.0.0.1:{port}"]
        prometheus = subprocess.Popen(["prometheus", "--log.level=error", *options])
        try:
            end, living = time.monotonic() + FOUND_MAX_S, life(urls)
            missing = set(queries())
            while missing:
                assert time.monotonic() < end, f"no data for {sorted(missing)}"
                next(living)
                time.sleep(0.5)
                missing = {(name, query) for name, query in missing if not found(port, query)}
        finally:
            prometheus.terminate()
            prometheus.wait()


def found(port, query):
    try:
        answer = httpx.get(f"http://127.0.0.1:{port}/api/v1/query", params={"query": query})
    except httpx.TransportError:
        return False
    if answer.status_code == 503:
        return False
    assert answer.status_code == 200, f"{query}: {answer.text}"
    values = [float(series["value"][1]) for series in answer.json()["data"]["result"]]
    return any(value == value for value in values)


main(sys.argv[1:])
