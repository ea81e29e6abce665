// Calls that wait on their node.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { Onceward } from "onceward-client";
import { nodes } from "./kit.mjs";

test("a long poll outlasts a try", async () => {
  const [onceward, uid] = [new Onceward(nodes, { deadlineMs: 30_000 }), randomUUID()];
  await onceward.request("POST", "/api/v1/app", { name: "Ann", uid });
  await onceward.request("POST", `/api/v1/app/${uid}/endpoint`, { uid: "feed", polling: true });
  const response = await onceward.request("GET", `/api/v1/app/${uid}/poller/feed/consumer/c?wait_ms=4000`);
  assert.deepEqual((await response.json()).data, []);
});
