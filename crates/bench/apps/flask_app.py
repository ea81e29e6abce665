"""A Flask app that does nothing. `src/systems/apps.rs` starts it, and describes its environment."""

import os

import flask

LIMITER, RATE, ADDRESSES = os.environ["LIMITER"], os.environ["RATE"], os.environ["ADDRESSES"].split(",")

app = flask.Flask(__name__)

if LIMITER == "onceward":
    from onceward_client import Onceward, wsgi

    onceward = Onceward([f"http://{address}" for address in ADDRESSES])
    app.wsgi_app = wsgi.RateLimit(app.wsgi_app, onceward, RATE, key=lambda request: request.headers["x-user"])
elif LIMITER == "redis":
    from flask_limiter import Limiter

    limiter = Limiter(
        lambda: flask.request.headers["x-user"],
        app=app,
        default_limits=[RATE],
        storage_uri=f"redis://{ADDRESSES[0]}",
        headers_enabled=True,
    )


@app.get("/")
def index() -> dict[str, bool]:
    return {"ok": True}
