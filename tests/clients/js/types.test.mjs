// The declarations, as TypeScript reads them beside those of the frameworks.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";

test("the types of results and routes are those of types.mts", () => {
  const tsc = join(process.env.ONCEWARD_SDK_JAVASCRIPT, "node_modules/@typescript/native/bin/tsc");
  const options = ["--noEmit", "--strict", "--skipLibCheck", "--module", "nodenext", "--target", "esnext", "--types", "node"];
  const { status, stdout } = spawnSync(process.execPath, [tsc, ...options, "types.mts"], { encoding: "utf8" });
  assert.equal(status, 0, stdout);
});
