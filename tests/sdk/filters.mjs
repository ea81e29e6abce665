// Endpoints with generated filters get exactly the messages that Hookdeck's own matcher selects. The arguments are the
// directory with the packages, and the URLs of the nodes.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { join } from "node:path";

const [modules, url] = process.argv.slice(2);
const matches = createRequire(join(modules, "node_modules", "x.js"))("simple-json-match").default;

let seed = 1;
const below = (count) => (seed = (seed * 48_271) % 2_147_483_647) % count;
const pick = (all) => all[below(all.length)];
const some = (most, make) => Array.from({ length: 1 + below(most) }, make);

// Hookdeck converts types, so each name has values of one type.
const VALUES = { count: [-2, 0, 1, 2.5, 10, 1e21], site: ["", "a", "ab", "B", "é", 'x"y'], open: [true, false] };
const NAMES = [...Object.keys(VALUES), "inner"];

function payload(depth = 0) {
  const names = NAMES.filter((name) => below(4) > 0 && (name !== "inner" || depth < 2));
  return Object.fromEntries(names.map((name) => [name, name === "inner" ? payload(depth + 1) : pick(VALUES[name])]));
}

function comparison(name) {
  const value = () => pick(VALUES[name]);
  const operators = name === "open" ? ["$eq", "$neq"] : ["$eq", "$neq", "$gt", "$gte", "$lt", "$lte", "$in", "$nin"];
  const operator = () => [pick(operators)].flatMap((it) => [it, it.endsWith("in") ? some(3, value) : value()]);
  return pick([
    value,
    () => Object.fromEntries(some(2, operator)),
    () => Object.fromEntries(some(2, operator)),
    () => ({ $exist: below(2) === 0 }),
    () => ({ $or: some(2, () => (below(2) ? value() : Object.fromEntries([operator()]))) }),
  ])();
}

function filter(depth = 0, operators = ["$or", "$and", "$not"]) {
  const member = (name) => {
    if (name === "$not") return filter(depth + 1);
    if (name.startsWith("$")) return some(2, () => filter(depth + 1));
    // Within a member, Hookdeck ignores what stands beside $or.
    return name === "inner" ? filter(depth + 1, ["$and", "$not"]) : comparison(name);
  };
  const names = some(2, () => pick(depth < 2 ? [...NAMES, ...operators] : Object.keys(VALUES)));
  return Object.fromEntries(names.map((name) => [name, member(name)]));
}

async function call(method, path, body) {
  const answer = await fetch(`${url}/api/v1/app${path}`, { method, headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
  assert.ok(answer.ok, `${JSON.stringify(body)}: ${await answer.clone().text()}`);
  return await answer.json();
}

let [matched, all] = [0, 0];
for (const app of ["a", "b", "c", "d"]) {
  await call("POST", "", { name: app, uid: app });
  const [filters, payloads] = [Array.from({ length: 100 }, () => filter()), Array.from({ length: 50 }, () => payload())];
  await Promise.all(filters.map((it, uid) => call("POST", `/${app}/endpoint`, { uid: `e${uid}`, polling: true, filter: it })));
  for (const it of payloads) await call("POST", `/${app}/msg`, { eventType: "e", payload: it });
  for (const [uid, it] of filters.entries()) {
    const { data } = await call("GET", `/${app}/poller/e${uid}?limit=250`);
    const expected = payloads.filter((one) => matches(one, it));
    assert.deepEqual(data.map((one) => [one.offset, one.payload]), expected.map((one, at) => [at + 1, one]), JSON.stringify(it));
    [matched, all] = [matched + data.length, all + payloads.length];
  }
}
assert.ok(matched > all / 10 && matched < all / 2, `${matched} of ${all} say little`);
