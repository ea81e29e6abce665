"""What the application does in every framework. `../../js/apps/till.mjs` is the same for Express.

`POST /pay?ref=…` inserts a payment and publishes its event. Then it runs the statement in `x-sql`, does what `x-then` says, and
answers with `x-status`. `/plain` does the same without a receipt, `/brief` with a ttl of a second, and `/sweep` sweeps.

Without an `Idempotency-Key`, `/plain` publishes the event in the payment's own transaction. With `fail=1`, that is rolled back,
and with `job=1`, it runs in a thread after the response.
"""

import os
import signal
import threading

DATABASE, KIND = os.environ["DATABASE"], os.environ["KIND"]
CLIENT = {"nodes": os.environ["ONCEWARD_NODES"].split()}
KEYED = {"account": lambda request: request.headers.get("x-user"), "lease": 2, "wait": 0.5}


def finish(headers, attempt, payment, refusal):
    """Returns the status."""
    attempt.publish(headers.get("x-event", "payment.created"), payment)
    match headers.get("x-then"):
        case "raise":
            raise RuntimeError("the handler fails")
        case "refuse":
            raise refusal
        case "redirect":
            raise Redirected
        case "keep":
            attempt.keep()
        case "die":
            os.kill(os.getpid(), signal.SIGKILL)
    return int(headers.get("x-status", 201))


def plain(write, query):
    """Returns the body and the status."""
    if query.get("job"):
        threading.Thread(target=write).start()
        return {}, 202
    return write(), 201


def end_plain(query):
    if query.get("fail"):
        raise RuntimeError("the write fails")


class Redirected(Exception):
    """An error handler answers 303."""
