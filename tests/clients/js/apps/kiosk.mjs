// A payment with only the required options.

import express from "express";
import { Onceward } from "onceward-client";
import { attemptOf, idempotency } from "onceward-client/express";

const onceward = new Onceward(process.env.ONCEWARD_NODES.split(" "), { token: process.env.TOKEN });
const app = express().use(idempotency(onceward, { account: (request) => request.headers["x-user"] }));

app.post("/payments", async (request, response) => {
  const { order } = request.query;
  await (await fetch(`${process.env.BANK}/${order}`)).text();
  attemptOf(request).publish("paid", { order });
  response.status(201).json({});
});
app.listen(process.env.PORT, "127.0.0.1");
