// An Express app that does nothing. `src/systems/apps.rs` starts it, and describes its environment. Its arguments are
// its port and the directory of its packages.

import { createRequire } from "node:module";

import { idempotency, rateLimit } from "../../../clients/js/express.js";
import { Onceward } from "../../../clients/js/index.js";

const [port, packages] = process.argv.slice(2);
const require = createRequire(`${packages}/`);
const { LIMITER, RATE, ADDRESSES } = process.env;
const addresses = ADDRESSES.split(",");

/** @param {import("express").Request} request */
const userOf = (request) => request.headers["x-user"];

const app = require("express")();

if (LIMITER === "onceward" || LIMITER === "keys") {
  const onceward = new Onceward(addresses.map((address) => `http://${address}`));
  app.use(LIMITER === "keys" ? idempotency(onceward, { account: userOf }) : rateLimit(onceward, RATE, { key: userOf }));
} else if (LIMITER === "redis") {
  const { Redis } = require("ioredis");
  const { RedisStore } = require("rate-limit-redis");
  const redis = new Redis(`redis://${addresses[0]}`);
  app.use(
    require("express-rate-limit").rateLimit({
      limit: Number.parseInt(RATE),
      windowMs: 60_000,
      keyGenerator: userOf,
      standardHeaders: true,
      legacyHeaders: false,
      store: new RedisStore({ sendCommand: (...command) => redis.call(...command) }),
    }),
  );
}

app.all("/", (_request, response) => response.json({ ok: true }));
app.listen(Number(port), "127.0.0.1");
