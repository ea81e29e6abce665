"""The document passes a linter, and the programs of docs/languages.md work with the clients that are generated from it."""

import os
import re
import subprocess
import tempfile
from pathlib import Path

import pytest

PAGE = (Path(__file__).parents[2] / "docs/languages.md").read_text()
PACKAGES = os.environ["ONCEWARD_SDK_JAVASCRIPT"]
OFFLINE = {"REDOCLY_TELEMETRY": "off", "REDOCLY_SUPPRESS_UPDATE_NOTICE": "true", "GOPROXY": "off", "npm_config_offline": "true"}


@pytest.fixture
def run(node):
    def run(script):
        start = 'openapi-generator-cli() { java -jar "$ONCEWARD_GENERATOR" "$@" >&2; }\n'
        variables = os.environ | OFFLINE | {"GOCACHE": f"{folder}/.cache"}
        return subprocess.check_output(["bash", "-ec", start + script], cwd=folder, env=variables, text=True)

    with tempfile.TemporaryDirectory(dir=PACKAGES) as folder:
        Path(folder, "openapi.json").write_bytes(node.get("/openapi.json").content)
        for name, code in re.findall(r"```(?:go|ts) (\S+)\n(.*?)```", PAGE, re.DOTALL):
            Path(folder, name).write_text(code.replace("http://localhost:4001", str(node.base_url)))
        yield run


def test_the_document_passes_a_linter(run):
    run("npx redocly lint --extends recommended --format stylish openapi.json >&2")


@pytest.mark.parametrize(("language", "account"), [("Go", "ann"), ("TypeScript", "bob")])
def test_a_generated_client_checks_replays_and_publishes(run, node, language, account):
    script = re.search(rf"## {language}\n.*?```bash\n(.*?)```", PAGE, re.DOTALL)[1]
    assert [run(script), run(script.splitlines()[-1])] == ["9 left\npaying\n", "8 left\nreplayed: paid\n"]
    assert [one["payload"] for one in node.get(f"/api/v1/app/{account}/msg").json()["data"]] == [{"amount": 10}]
