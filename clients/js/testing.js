// A cluster in memory, for the tests of services that use Onceward.

import { FakeNode } from "./src/fake/node.js";
import { noteFake } from "./src/receipts/sweeper.js";

export class FakeCluster {
  #node = new FakeNode();
  messages = this.#node.messages;

  constructor() {
    noteFake();
  }

  limit(policy, tokens) {
    const { specs } = this.#node.policies;
    specs.set(policy, { ...specs.get(policy), burst: tokens });
  }

  reset() {
    this.#node.reset();
  }

  fetch = async (url, { body, headers, method = body ? "POST" : "GET" } = {}) => {
    if (headers?.["content-type"] === "application/octet-stream") return new Response(null, { status: 415 });
    const { pathname, searchParams } = new URL(url);
    const asked = body ? JSON.parse(body) : Object.fromEntries(searchParams);
    if (pathname === "/v1/limits/batch") return this.#batch("limits", asked.requests.map((check) => ({ check })));
    if (pathname === "/v1/idempotency-batch") return this.#batch("idempotency", asked.requests);
    const answer = this.#node.respond(`${method.toUpperCase()} ${pathname}`, asked);
    return new Response(answer.status === 204 ? null : JSON.stringify(answer.body), answer);
  };

  #batch(area, requests) {
    const lines = requests.map((request, index) => {
      const [[operation, asked]] = Object.entries(request);
      const { status, body, headers } = this.#node.respond(`POST /v1/${area}/${operation}`, asked);
      return `${JSON.stringify({ index, status, ...body, headers })}\n`;
    });
    return new Response(lines.join(""), { headers: { "content-type": "application/x-ndjson" } });
  }
}
