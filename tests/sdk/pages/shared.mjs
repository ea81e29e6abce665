// What the tests of a cluster with tokens share. ADMIN is an admin's token, and PIDS has the nodes' process ids.

import assert from "node:assert/strict";

import { urls, watch } from "../browser.mjs";

export const pids = process.env.PIDS.split(" ").map(Number);

export async function call(method, path, body, token = process.env.ADMIN) {
  const headers = { "content-type": "application/json", authorization: `Bearer ${token}` };
  return await fetch(urls.at(-1) + path, { method, headers, body: JSON.stringify(body) });
}

/** Makes a call that must succeed, and returns its JSON. */
export async function api(method, path, body, token) {
  const answer = await call(method, path, body, token);
  const text = await answer.text();
  assert.ok(answer.ok, `${method} ${path}: ${answer.status} ${text}`);
  return text && JSON.parse(text);
}

export async function open(context, url) {
  const page = watch(await context.newPage());
  await page.goto(url);
  return page;
}

export const signIn = (context, value = process.env.ADMIN) => context.addCookies([{ name: "onceward-console", value, url: urls[0] }]);

export const portalToken = async (app) => (await api("POST", `/api/v1/auth/app-portal-access/${app}`, {})).token;

export const button = (root, name) => root.getByRole("button", { name, exact: true });

export async function picture(page, name) {
  if (process.env.PICTURES) await page.screenshot({ path: `${process.env.PICTURES}/${name}.png` });
}
