// Opens the portals of two customers in two tabs of one browser, and uses the older tab. See browser.mjs for the
// arguments.

import assert from "node:assert/strict";

import { browser, done, everybodyCanUse, watch } from "./browser.mjs";

const context = await browser.newContext();
const URL_OF_ANN = "http://127.0.0.1:9/ann";

async function open(app) {
  const { url } = await (await done("POST", `/api/v1/auth/app-portal-access/${app}`, {})).json();
  const tab = watch(await context.newPage());
  await tab.goto(url, { waitUntil: "commit" });
  await tab.getByRole("heading", { name: "Endpoints", exact: true }).waitFor();
  return tab;
}

async function urlsOf(app) {
  const { data } = await (await done("GET", `/api/v1/app/${app}/endpoint`)).json();
  return data.map(({ url }) => url);
}

async function isRefused(tab, role, name) {
  const [answer] = await Promise.all([tab.waitForResponse(/\/portal\/(new|sign-out)\?/), tab.getByRole(role, { name, exact: true }).first().click()]);
  assert.equal(answer.status(), 409, name);
  await tab.getByText("Open the link of the first account again").waitFor();
}

try {
  for (const uid of ["ann", "bob"]) await done("POST", "/api/v1/app", { name: uid, uid });
  const [form, list, leaving] = [await open("ann"), await open("ann"), await open("ann")];
  await form.getByRole("link", { name: "Add endpoint" }).first().click();
  await form.getByLabel("Endpoint URL").fill(URL_OF_ANN);

  const bob = await open("bob");
  await isRefused(form, "button", "Save");
  await isRefused(list, "link", "Add endpoint");
  await isRefused(leaving, "button", "Sign out");
  assert.deepEqual([await urlsOf("ann"), await urlsOf("bob")], [[], []]);
  assert.equal((await bob.reload()).status(), 200, "the other customer was signed out");
  await everybodyCanUse({ "other-account": [list.url(), 409] }, await context.cookies());

  // What was typed is not lost.
  await open("ann");
  await form.getByRole("button", { name: "Save", exact: true }).click();
  await form.waitForURL(/\/endpoint\//);
  assert.deepEqual([await urlsOf("ann"), await urlsOf("bob")], [[URL_OF_ANN], []]);
} finally {
  await browser.close();
}
