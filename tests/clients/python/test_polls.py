"""Calls that wait on their node."""


def test_a_long_poll_outlasts_a_try(onceward, account):
    onceward.request("POST", "/api/v1/app", {"name": "Ann", "uid": account})
    onceward.request("POST", f"/api/v1/app/{account}/endpoint", {"uid": "feed", "polling": True})
    response = onceward.request("GET", f"/api/v1/app/{account}/poller/feed/consumer/c?wait_ms=4000")
    assert response.json()["data"] == []
