// Runs the lines of docs/receipts.md, which ../../receipts/kit.py passes in LINES by their heading.

import pg from "pg";

const LINES = JSON.parse(process.env.LINES);
const AsyncFunction = (async () => {}).constructor;

export const newPool = () => new Function("pg", `${LINES.javascript}; return pool`)(pg);

/** `names` has what the lines expect the application to have imported. */
export const databaseOf = (orm, names, pool = newPool()) => new AsyncFunction("pool", ...Object.keys(names), `${LINES[orm]}; return database`)(pool, ...Object.values(names));
