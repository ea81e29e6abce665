import shop
from flask import Flask, request

from onceward_client import Onceward, wsgi

app = Flask(__name__)
onceward = Onceward(shop.NODES)
# With --preload, the workers inherit the connection of this call.
onceward.check("1000/s", "start")
for limit in shop.LIMITS:
    app.wsgi_app = wsgi.RateLimit(app.wsgi_app, onceward, **limit)
app.wsgi_app = wsgi.Idempotency(app.wsgi_app, onceward, **shop.IDEMPOTENCY)
app.wsgi_app = wsgi.RateLimit(app.wsgi_app, onceward, **shop.OUTER)


@app.get("/ping")
def ping():
    return ""


app.get("/stall")(shop.stall)


@app.post("/payments")
@app.post("/uploads")
def pay():
    amount = request.json["amount"] if request.path == "/payments" else len(request.get_data())
    attempt, cost = request.environ["onceward"], request.environ["onceward_cost"]
    status, body, headers = shop.receipt(request.args, shop.charge(request.args), amount, attempt, cost)
    return body, status, headers
