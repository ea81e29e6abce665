#!/usr/bin/env node
// Stands in for the program schema-engine, which Prisma 7's CLI would download from outside the npm registry. It passes
// the CLI's JSON-RPC calls to the WebAssembly build of that engine, whose version must be that of @prisma/engines-version.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { parseArgs } from "node:util";
import { PrismaPg } from "@prisma/adapter-pg";
import { bindMigrationAwareSqlAdapterFactory } from "@prisma/driver-adapter-utils";
import { SchemaEngine } from "@prisma/schema-engine-wasm";
import pg from "pg";

const options = { datamodels: { type: "string", multiple: true }, datasource: { type: "string" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
// The subcommand `cli` only checks that the database exists.
if (positionals.includes("cli")) process.exit();

// The adapter refuses the catalog's types "char", name and name[], so they are declared as text.
const [query, AS_TEXT] = [pg.Client.prototype.query, { 18: 25, 19: 25, 1003: 1009 }];
function retyped(result) {
  for (const field of result?.fields ?? []) field.dataTypeID = AS_TEXT[field.dataTypeID] ?? field.dataTypeID;
  return result;
}
pg.Client.prototype.query = function (...given) {
  const done = typeof given.at(-1) === "function" && given.pop();
  const result = query.apply(this, given).then(retyped);
  return done ? result.then((rows) => done(null, rows), done) : result;
};

const adapter = bindMigrationAwareSqlAdapterFactory(new PrismaPg({ connectionString: JSON.parse(values.datasource).url }));
const datamodels = values.datamodels.map((file) => [file, readFileSync(file, "utf8")]);
const engine = await SchemaEngine.new({ datamodels }, () => {}, adapter);
for await (const line of createInterface({ input: process.stdin })) {
  const { id, method, params } = JSON.parse(line);
  const outcome = await engine[method](params).then((result) => ({ result }), ({ message }) => ({ error: { message } }));
  console.log(JSON.stringify({ jsonrpc: "2.0", id, ...outcome }));
}
process.exit();
