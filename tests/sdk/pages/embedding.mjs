// Uses the portal inside a page of another site, with third-party cookies blocked. The nodes list the origin DASHBOARD,
// and have a brand. See shared.mjs.

/* global document, getComputedStyle, window */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";

import { browser, everybodyCanUse, urls, watch } from "../browser.mjs";
import { api, button, picture, portalToken, signIn } from "./shared.mjs";

const dashboard = process.env.DASHBOARD;
const { port } = new URL(dashboard);
const stranger = `http://stranger.localhost:${port}`;

const server = createServer((request, response) => {
  const { pathname, searchParams } = new URL(request.url, dashboard);
  response.setHeader("content-type", "text/html");
  if (pathname === "/set") return response.setHeader("set-cookie", "plain=1; SameSite=None; Secure").end();
  if (pathname === "/get") return response.end(`cookies: [${request.headers.cookie ?? ""}]`);
  response.end(`<!doctype html><meta name="viewport" content="width=device-width"><meta name="color-scheme" content="light dark">
    <body style="margin: 0; font-family: sans-serif"><h1 style="margin: 1rem">Dashboard</h1>
    <iframe title="Webhooks" src="${searchParams.get("src")}" allow="clipboard-write" style="width: 100%; height: 85vh; border: 0"></iframe>`);
}).listen(port, "127.0.0.1");
await once(server, "listening");

const context = await browser.newContext();
const page = await context.newPage();
const devTools = await context.newCDPSession(page);
await devTools.send("Network.enable");
await devTools.send("Network.setCookieControls", {
  enableThirdPartyCookieRestriction: true,
  disableThirdPartyCookieMetadata: true,
  disableThirdPartyCookieHeuristics: true,
});
const frame = page.frameLocator("iframe");
const embed = (site, src) => page.goto(`${site}/?${new URLSearchParams({ src })}`);
const endpoints = async () => (await api("GET", "/api/v1/app/ann/endpoint")).data;

async function assertNotFramed(site, src) {
  await Promise.all([page.waitForEvent("console", (message) => message.text().includes("frame-ancestors")), embed(site, src)]);
}

/** Calls the API from a site's page, and returns the status, or "blocked". */
async function callFrom(site, method, path, token, body) {
  await embed(site, "about:blank");
  const init = { method, body: JSON.stringify(body), headers: { authorization: `Bearer ${token}`, "content-type": "application/json" } };
  return await page.evaluate(([url, init]) => fetch(url, init).then(({ status }) => status, () => "blocked"), [urls[1] + path, init]);
}

try {
  await embed(dashboard, `http://127.0.0.1:${port}/set`);
  await embed(dashboard, `http://127.0.0.1:${port}/get`);
  await frame.getByText("cookies: []").waitFor();

  await api("POST", "/api/v1/app", { name: "Ann's shop", uid: "ann" });
  const token = await portalToken("ann");
  const hosts = new Set();
  const note = (request) => hosts.add(new URL(request.url()).origin);
  page.on("request", note);
  await embed(dashboard, `${urls[0]}/portal#${token}`);
  await frame.getByRole("link", { name: "Add endpoint" }).click();
  await frame.getByLabel("Endpoint URL").fill("http://127.0.0.1:9/ann");
  await button(frame, "Save").click();
  await frame.getByText("Signing secret", { exact: true }).waitFor();
  const [{ id }] = await endpoints();
  const message = await api("POST", "/api/v1/app/ann/msg", { eventType: "order.paid", payload: {} });
  await frame.getByRole("cell", { name: "order.paid" }).waitFor();
  await frame.getByText("Acme <b>&", { exact: true }).waitFor();
  assert.equal(await button(frame, "Sign out").count(), 0);
  assert.ok(await frame.locator(".logo img").evaluate((image) => image.naturalWidth > 0));
  assert.equal(await frame.locator("html").evaluate((root) => getComputedStyle(root).getPropertyValue("--primary")), "#ffd400");
  assert.deepEqual([...hosts].sort(), [dashboard, urls[0]].sort());
  page.off("request", note);
  for (const [width, colorScheme] of [[1280, "light"], [1280, "dark"], [390, "light"], [390, "dark"]]) {
    await page.setViewportSize({ width, height: 860 });
    await page.emulateMedia({ colorScheme });
    await picture(page, `embedded-${colorScheme}-${width}`);
  }

  await api("POST", "/api/v1/app", { name: "Bob's shop", uid: "bob" });
  const other = await context.newPage();
  await other.goto(`${dashboard}/?${new URLSearchParams({ src: `${urls[0]}/portal#${await portalToken("bob")}` })}`);
  await other.frameLocator("iframe").getByText("No endpoints yet").waitFor();
  await frame.getByRole("alert").getByText("the portal of another one").waitFor();
  await frame.getByRole("main").getByRole("link", { name: "Endpoints" }).click();
  await frame.getByText("the portal of another account").waitFor();
  assert.equal(await frame.getByRole("link").count(), 0);
  await other.close();
  const signedIn = await context.request.post(`${urls[0]}/portal/session`, { form: { token }, maxRedirects: 0 });
  assert.equal(signedIn.headers().location, `/portal?app=${(await api("GET", "/api/v1/app/ann")).id}`);
  await embed(dashboard, `${urls[0]}/portal#${token}`);
  await frame.getByRole("link", { name: "http://127.0.0.1:9/ann" }).click();

  // An attempt that is being read stays open while the next one appears.
  await frame.getByRole("link", { name: /^msg_/ }).click();
  await frame.locator("summary").last().click();
  const attempts = await frame.locator("summary").count();
  await api("POST", `/api/v1/app/ann/msg/${message.id}/endpoint/${id}/resend`);
  await frame.locator("summary").nth(attempts).waitFor();
  await frame.locator("details[open] > summary:focus").waitFor();

  // The dashboard's own requests have the frame's cookie.
  const forged = page.waitForResponse((response) => response.url().endsWith("/delete"));
  await page.evaluate((action) => document.body.appendChild(Object.assign(document.createElement("form"), { method: "post", action })).submit(), `${urls[0]}/portal/endpoint/${id}/delete`);
  assert.equal((await forged).status(), 403);
  await page.waitForURL(/delete$/);
  await embed(dashboard, "about:blank");
  await page.evaluate((url) => window.fetch(url, { method: "POST", mode: "no-cors", credentials: "include" }).then(() => {}), `${urls[0]}/portal/endpoint/${id}/delete`);
  assert.equal((await endpoints()).length, 1);

  await assertNotFramed(stranger, `${urls[0]}/portal#${token}`);
  await signIn(context);
  for (const path of ["/console", "/docs"]) await assertNotFramed(dashboard, urls[0] + path);

  const another = { url: "http://127.0.0.1:9/another" };
  assert.equal(await callFrom(stranger, "POST", "/api/v1/app/ann/endpoint", token, another), "blocked");
  assert.equal(await callFrom(dashboard, "POST", "/api/v1/app/ann/endpoint", process.env.ADMIN, another), 403);
  assert.equal(await callFrom(dashboard, "GET", "/v1/policies", process.env.ADMIN), "blocked");
  assert.equal(await callFrom(dashboard, "GET", "/api/v1/app", token), 403);
  assert.equal((await endpoints()).length, 1);
  assert.equal(await callFrom(dashboard, "POST", "/api/v1/app/ann/endpoint", token, another), 201);

  const tab = watch(await context.newPage());
  await tab.goto(`${urls[0]}/portal#${token}`, { waitUntil: "commit" });
  assert.equal(await tab.getByRole("link", { name: "Back to Acme <b>&" }).getAttribute("href"), `${dashboard}/settings`);
  const cookies = (await context.cookies()).map(({ name, value, domain, path }) => ({ name, value, domain, path }));
  await everybodyCanUse({ branded: `${urls[0]}/portal/endpoint/${id}`, "branded-error": [`${urls[0]}/portal/endpoint/none`, 404] }, cookies);
  await button(tab, "Sign out").click();
  await tab.getByRole("heading", { name: "Sign in" }).waitFor();
  assert.equal(await tab.title(), "Sign in – Acme <b>&");
} finally {
  await browser.close();
  server.close();
}
