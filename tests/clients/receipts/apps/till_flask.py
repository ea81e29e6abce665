from functools import partial

import till
import till_sqlalchemy
from flask import Flask, request
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import sessionmaker
from werkzeug.exceptions import NotFound

from onceward_client import Onceward
from onceward_client.flask import idempotent

app, onceward = Flask(__name__), Onceward(**till.CLIENT)
app.config["SQLALCHEMY_DATABASE_URI"] = till_sqlalchemy.URL
db = SQLAlchemy(app)


def pay():
    return till_sqlalchemy.pay(db.session, request.args["ref"], request.headers, request.environ["onceward.attempt"], NotFound)


@app.post("/plain")
def plain():
    given = request.headers["x-user"], request.args, request.headers.get("x-sql")
    return till.plain(partial(till_sqlalchemy.pay_plainly, onceward, sessionmaker(db.engine), *given), request.args)


for name, options in {"pay": {}, "brief": {"ttl": 1}}.items():
    app.post(f"/{name}", endpoint=name)(idempotent(onceward, **till.KEYED, **options, database=db.session)(pay))
app.post("/sweep")(lambda: vars(onceward.sweep(db.session)))
app.register_error_handler(till.Redirected, lambda _: ("", 303))
