// Uses the console's pages of an inbox. See browser.mjs for the arguments. GATES has the URLs of the nodes' gate ports.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import { browser, done, everybodyCanUse, urls, watch } from "./browser.mjs";

const SECRET = "whsec_console";
const gates = process.env.GATES.split(" ");
const got = [];
const app = createServer(async (request, response) => {
  const { id } = await json(request);
  got.push(id);
  await new Promise((resolve) => setTimeout(resolve, 200));
  response.writeHead(id === "evt_failing" ? 500 : 200).end("<b>an answer</b>");
});

async function send(gate, event, { secret = SECRET, ageS = 0, header = "stripe-signature" } = {}) {
  const [body, at] = [JSON.stringify(event), Math.floor(Date.now() / 1_000) - ageS];
  const signature = `t=${at},v1=${createHmac("sha256", secret).update(`${at}.${body}`).digest("hex")}`;
  return (await fetch(`${gates[gate]}/hooks/stripe`, { method: "POST", headers: { [header]: signature }, body })).status;
}

try {
  await once(app.listen(0, "127.0.0.1"), "listening");
  const routes = [{ path: "/hooks/stripe", receive: { provider: "stripe", secrets: [SECRET] } }];
  await done("PUT", "/v1/gates/shop", { upstream: `http://127.0.0.1:${app.address().port}`, routes });
  const paid = { id: "evt_paid", type: "invoice.paid", note: "<script>alert(1)</script>" };
  for (const gate of [0, 1, 2]) assert.equal(await send(gate, paid), 200);
  assert.equal(await send(0, { id: "evt_failing", type: "<i>odd</i>" }), 200);
  const wrong = [[0, { secret: "a" }], [1, { secret: "b" }], [1, { ageS: 900 }], [2, { header: "x-other" }]];
  for (const [gate, how] of wrong) assert.equal(await send(gate, paid, how), 401);

  const page = watch(await browser.newPage());
  const row = (text) => page.getByRole("row").filter({ hasText: text });
  await page.goto(`${urls[2]}/console`);
  await page.getByText("The inbox shop/hooks-stripe has refused webhooks: the signature").waitFor();
  await page.getByRole("link", { name: "View inbox" }).click();
  await row("Wrong secret").waitFor();
  await page.goto(`${urls[1]}/console/gates`);
  assert.match(await row("/hooks/stripe").innerText(), /\s8\s+4\s+0$/);
  await page.getByRole("link", { name: "hooks-stripe" }).click();
  for (let tries = 0; !(await row("Retrying").count()) || !(await row("Delivered").count()); tries++) {
    assert.ok(tries < 300, await page.locator("main").innerText());
    await sleep(100);
    await page.reload();
  }
  assert.match(await row("Wrong secret").innerText(), /fits none of the route's secrets.*\s2$/s);
  assert.match(await row("Wrong time").innerText(), /90\d s behind/);
  assert.match(await row("Wrong header").innerText(), /stripe-signature is missing/);
  assert.match(await row("evt_paid").innerText(), /invoice\.paid.*Delivered.*\s2$/s);
  const list = page.url();
  await page.getByRole("link", { name: "Show only failed" }).click();
  await page.getByRole("link", { name: "Show all" }).waitFor();
  assert.deepEqual([await row("evt_paid").count(), await row("evt_failing").count()], [0, 1]);

  await page.goto(list);
  await page.getByRole("link", { name: "evt_paid" }).click();
  await page.getByText("<script>alert(1)</script>").waitFor();
  await page.getByRole("button", { name: "Resend" }).click();
  await page.getByText(/The message is (being resent|delivered)/).waitFor();
  for (let tries = 0; got.filter((id) => id === "evt_paid").length < 2; tries++) {
    assert.ok(tries < 600, "the event is not resent");
    await sleep(100);
  }
  assert.match(await (await done("GET", "/v1/audit")).text(), /console\/inbox/);
  await everybodyCanUse({ inbox: list, "inbox-event": page.url(), "inbox-gates": `${urls[0]}/console/gates`, "inbox-overview": `${urls[0]}/console` });

  await page.goto(`${urls[0]}/console/webhooks`);
  await page.getByRole("link", { name: "Inbox of a gate" }).click();
  await page.getByRole("link", { name: "evt_failing" }).click();
  await page.getByRole("button", { name: "Skip" }).click();
  await page.getByText("is skipped").waitFor();
} finally {
  await browser.close();
  app.close();
  app.closeAllConnections();
}
