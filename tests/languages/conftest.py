import os

import httpx
import pytest


@pytest.fixture(scope="session")
def node():
    with httpx.Client(base_url=os.environ["ONCEWARD_NODES"].split()[0], timeout=100, trust_env=False) as client:
        yield client
