import { serve } from "@hono/node-server";
import { Hono } from "hono";
import { guarded, payment } from "./handler.mjs";
import { stall } from "./shop.mjs";

const app = new Hono();
// Without a status here, Hono on Node.js answers HEAD with 500.
app.get("/ping", (context) => context.text("", 200));
app.get("/stall", (context) => context.text(stall(), 200));
app.post("/:path", (context) => payment(context.req.raw));
serve({ fetch: guarded(app.fetch), port: process.env.PORT, hostname: "127.0.0.1" });
