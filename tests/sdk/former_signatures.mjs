// A receiver that verifies with Stripe's and GitHub's own libraries. It prints its URL, and answers 204 or 400.
// The argument is the directory of the packages.

import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { pathToFileURL } from "node:url";

const require = createRequire(join(process.argv[2], "package.json"));
const Stripe = require("stripe");
const github = await import(pathToFileURL(join(process.argv[2], "node_modules/@octokit/webhooks-methods/dist-node/index.js")));

const SECRET = "whsec_the former secret é";
const verifiers = {
  "/stripe": (body, headers) => Stripe.webhooks.constructEvent(body, headers["stripe-signature"], SECRET),
  "/github": async (body, headers) =>
    (await github.verify(SECRET, body, headers["x-hub-signature-256"])) &&
    headers["x-github-event"] === "order.paid" &&
    headers["x-github-delivery"] === headers["webhook-id"],
};

const server = createServer(async (request, response) => {
  try {
    response.writeHead((await verifiers[request.url](await text(request), request.headers)) ? 204 : 400).end();
  } catch (error) {
    response.writeHead(400).end(error.message);
  }
}).listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
