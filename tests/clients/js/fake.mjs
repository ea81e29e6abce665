// Serves the fake cluster for ../fakes, and prints its URL.

import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { FakeCluster } from "onceward-client/testing";

const cluster = new FakeCluster();
const server = createServer(async (request, response) => {
  const answer = await cluster.fetch(`http://fake${request.url}`, { method: request.method, body: (await text(request)) || undefined });
  response.writeHead(answer.status, Object.fromEntries(answer.headers)).end(await answer.text());
}).listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
