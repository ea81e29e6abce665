// Uses the portal in Chromium, with the keyboard alone: from the link to a delivered example, and on to a failed message that is
// sent again. Then it looks at every page. See browser.mjs for the arguments.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";

import { browser, done, everybodyCanUse, hasFocus, watch } from "./browser.mjs";

const received = [];
let status = 200;
const receiver = createServer(async (request, response) => {
  received.push(await text(request));
  const answer = await new Promise((resolve) => setTimeout(resolve, 200, status));
  if (answer === 200) response.end("thank you");
  else response.writeHead(answer, { "webhook-delivery": "abort-message" }).end("the database is down");
});
await once(receiver.listen(0, "127.0.0.1"), "listening");

const page = watch(await browser.newPage());
const link = (name) => page.getByRole("link", { name, exact: true }).first();
const button = (name) => page.getByRole("button", { name, exact: true });
const shown = (words) => page.getByText(words).first().waitFor();

async function tabTo(element) {
  await element.waitFor();
  await page.waitForLoadState();
  for (let tabs = 0; !(await hasFocus(element)); tabs++) {
    assert.ok(tabs < 60, `the keyboard doesn't reach ${element}`);
    await page.keyboard.press("Tab");
  }
}

async function press(element, key = "Enter") {
  await tabTo(element);
  await page.keyboard.press(key);
}

async function type(element, words) {
  await tabTo(element);
  await page.keyboard.type(words);
}

async function fromTheLinkToADeliveredExample() {
  await done("POST", "/api/v1/app", { name: "Shop", uid: "shop" });
  const schemas = { 1: { type: "object", examples: [{ order: 18 }] } };
  await done("POST", "/api/v1/event-type", { name: "order.paid", description: "An order is paid", schemas });
  const { url } = await (await done("POST", "/api/v1/auth/app-portal-access/shop", {})).json();
  await page.goto(url, { waitUntil: "commit" });
  await press(link("Add endpoint"));
  assert.ok(!page.url().includes("appsk_"), "the token stays in the address");
  await type(page.getByLabel("Endpoint URL"), `http://127.0.0.1:${receiver.address().port}/webhooks`);
  await press(page.getByRole("checkbox", { name: "order.paid" }), "Space");
  await press(button("Save"));
  await shown("Subscribed to order.paid");
  await press(button("Send example"));
  await type(page.getByLabel("Event type", { exact: true }), "order");
  await press(button("Send"));
  await page.getByRole("row", { name: /msg_\w+ order.paid Test Delivered 200/ }).waitFor();
  assert.deepEqual(received, ['{"order":18}']);
}

async function theListOfMessagesKeepsThePlaceOfItsReader() {
  const row = page.getByRole("link", { name: /^msg_/ }).last();
  await tabTo(row);
  const table = await page.getByRole("table").elementHandle();
  // The second request is sent long after the answer to the first was used.
  for (let times = 0; times < 2; times++) await page.waitForResponse(/\/messages\?/);
  assert.ok(await table.evaluate((found) => found.isConnected), "the list was replaced although nothing has changed");
  status = 500;
  await done("POST", "/api/v1/app/shop/msg", { eventType: "order.paid", payload: { order: 19 } });
  await page.getByRole("cell", { name: "Failed" }).waitFor();
  assert.ok(await hasFocus(row), "a new message took the focus away");
}

async function aFailedMessageIsSentAgain() {
  await type(page.getByRole("searchbox"), "500\n");
  await page.waitForURL(/q=500/);
  await press(page.getByRole("link", { name: /^msg_/ }));
  await press(page.locator("summary", { hasText: "Failed 500" }).first());
  await shown("the database is down");
  status = 200;
  const again = once(receiver, "request");
  await press(button("Resend"));
  await again;
  await shown(/The message is (being resent|delivered)/);
}

async function theSecretIsCopiedAndReplaced() {
  const copied = async () => {
    await press(page.getByText("Reveal secret"));
    await press(button("Copy"));
    await button("Copied").waitFor();
    return await page.evaluate(() => navigator.clipboard.readText());
  };
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await press(link("Endpoint"));
  const first = await copied();
  const endpoint = new URL(page.url()).pathname.replace("/portal", "/api/v1/app/shop");
  const stored = async () => (await (await done("GET", `${endpoint}/secret`)).json()).key;
  await press(button("Rotate"));
  await press(button("Cancel"));
  assert.equal(await stored(), first, "the secret was rotated without a confirmation");
  await press(button("Rotate"));
  await press(button("Rotate secret"));
  await shown("The secret is rotated");
  assert.equal(await copied(), await stored());
  assert.notEqual(first, await stored());
  await press(button("Add header"));
  await type(page.getByLabel("Name", { exact: true }), "X-Team");
  await type(page.getByLabel("Value"), "billing\n");
  await button("Remove X-Team").waitFor();
}

try {
  await fromTheLinkToADeliveredExample();
  await theListOfMessagesKeepsThePlaceOfItsReader();
  await aFailedMessageIsSentAgain();
  const message = page.url();
  await theSecretIsCopiedAndReplaced();
  const [endpoint, portal] = [page.url().split("?")[0], new URL("/portal", message).href];
  const pages = { endpoints: portal, new: `${portal}/new`, types: `${portal}/event-types`, endpoint, edit: `${endpoint}/edit`, message };
  await everybodyCanUse(pages, await page.context().cookies());
  await everybodyCanUse({ "sign-in": [portal, 401] });
} finally {
  await browser.close();
  receiver.close();
  receiver.closeAllConnections();
}
