// Presses each button for endpoints, messages and inbox events on a page that has gone stale, and twice in a row. Its
// notice must agree with the API. See browser.mjs for the arguments. GATE is the URL of a gate port.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";

import { browser, call, done, everybodyCanUse, urls, watch } from "./browser.mjs";

const APP = "/api/v1/app/shop";
const [SUCCESS, PENDING, FAIL] = [0, 1, 2];

// A path of the receiver answers with its status, or 200. "abort" ends a delivery, and "hold" leaves it running.
const [answers, held, arrivals] = [new Map(), [], []];
const receiver = createServer(async (request, response) => {
  const answer = answers.get(request.url) ?? 200;
  arrivals.push(request.url);
  request.resume();
  if (answer === "hold") return held.push(response);
  // A page loads sooner than this, so it must show an outcome that comes later.
  await sleep(200);
  if (answer === "abort") response.writeHead(400, { "webhook-delivery": "abort-message" }).end();
  else response.writeHead(answer).end();
});
await once(receiver.listen(0, "127.0.0.1"), "listening");
const origin = `http://127.0.0.1:${receiver.address().port}`;

const page = watch(await browser.newPage());
const pictures = {};
const button = (name) => page.getByRole("button", { name, exact: true });
const notice = (words) => page.getByRole("status").getByText(words).waitFor();
const read = async (path) => await (await done("GET", path)).json();

async function until(what, isSo) {
  for (let tries = 0; !(await isSo()); tries++) {
    assert.ok(tries < 1200, `never so: ${what}`);
    await sleep(50);
  }
}

const attemptRuns = () => until("an attempt runs", () => held.length > 0);

/** Submits the form of a button in two concurrent requests, whose answers the page never gets. */
async function loseAnswers(name) {
  const statuses = await button(name).evaluate(async (submitter) => {
    const body = new URLSearchParams([...new FormData(submitter.form, submitter)].map(([field, value]) => [field, value.trim()]));
    const send = async () => (await fetch(submitter.form.getAttribute("action") ?? "", { method: "POST", body })).status;
    return await Promise.all([send(), send()]);
  });
  assert.deepEqual(statuses, [200, 200], name);
}

async function pressAgain(name, meanwhile = async () => {}) {
  await loseAnswers(name);
  await meanwhile();
  await button(name).click();
}

/** The API's view of an endpoint. */
function endpointOf(app, id) {
  const path = `${app}/endpoint/${id}`;
  const delivery = async (message) => (await read(`${path}/msg?limit=250`)).data.find((it) => it.id === message);
  const attempts = async (message) => (await read(`${app}/attempt/msg/${message}`)).data;
  return {
    id,
    path,
    delivery,
    attempts,
    open: (rest = "") => page.goto(`${urls[0]}/portal/endpoint/${id}${rest}`),
    patch: (fields) => done("PATCH", path, fields),
    act: (message, action) => done("POST", `${app}/msg/${message}/endpoint/${id}/${action}`),
    attempted: (message, times) => until(`${times} attempts`, async () => (await attempts(message)).length === times),
    delivered: (message) => until("it is delivered", async () => (await delivery(message)).status === SUCCESS),
  };
}

/** Creates an endpoint that gets only the messages of its own channel, and retries after an hour. */
async function newEndpoint(name, answer, more = {}) {
  answers.set(`/${name}`, answer);
  const fields = { url: `${origin}/${name}`, channels: [name], retryScheduleSeconds: [3600], ...more };
  const endpoint = endpointOf(APP, (await (await done("POST", `${APP}/endpoint`, fields)).json()).id);
  const publish = async (orderingKey) => {
    const message = { eventType: "paid", channels: [name], payload: {}, orderingKey };
    return (await (await done("POST", `${APP}/msg`, message)).json()).id;
  };
  const tried = async (orderingKey) => {
    const message = await publish(orderingKey);
    await endpoint.attempted(message, 1);
    return message;
  };
  return { ...endpoint, publish, tried, answer: (next) => answers.set(`/${name}`, next) };
}

async function save() {
  const listed = async () => (await read(`${APP}/endpoint`)).data;
  await page.getByRole("link", { name: "Add endpoint" }).first().click();
  await page.getByLabel("Endpoint URL").fill(`${origin}/first`);
  await loseAnswers("Save");
  await page.getByLabel("Endpoint URL").press("Enter");
  await notice("The endpoint is ready");
  assert.equal((await listed()).length, 1);

  const endpoint = endpointOf(APP, (await listed())[0].id);
  await endpoint.open("/edit");
  await page.getByLabel("Description").fill("first");
  await loseAnswers("Save");
  await endpoint.patch({ description: "by somebody else" });
  await loseAnswers("Save");
  assert.equal((await read(endpoint.path)).description, "by somebody else");
  await page.getByLabel("Description").fill("other input");
  await page.getByLabel("Description").press("Enter");
  await notice("The changes are saved");
  assert.equal((await read(endpoint.path)).description, "other input");

  // A form that comes back with an error is still the same form.
  await page.goto(`${urls[0]}/portal/new`);
  await page.getByLabel("Endpoint URL").fill(`${origin}/second`);
  await loseAnswers("Save");
  await page.getByLabel("Messages per second").fill("many");
  await button("Save").click();
  await page.getByText("Nothing is saved").waitFor();
  await page.getByLabel("Messages per second").fill("");
  await button("Save").click();
  await notice("The endpoint is ready");
  assert.equal((await listed()).length, 2);
  for (const { id } of await listed()) await done("DELETE", `${APP}/endpoint/${id}`);
}

async function recover() {
  const endpoint = await newEndpoint("recover", 503);
  const jobs = async () => (await read("/api/v1/background-task")).data.length;
  const recovered = async (meanwhile) => {
    await endpoint.open("?status=failed");
    await meanwhile();
    await button("Recover").click();
    await pressAgain("Resend messages");
  };
  const failed = await Promise.all(Array.from({ length: 28 }, () => endpoint.tried()));
  const skipped = await endpoint.tried();
  await endpoint.act(skipped, "skip");
  endpoint.answer("abort");
  failed.push(await endpoint.tried());
  await endpoint.patch({ disabled: true });
  failed.push(await endpoint.publish());
  await recovered(() => endpoint.patch({ disabled: false, url: `${origin}/fixed` }));
  await notice("Resending 30 messages.");
  for (const message of failed) await endpoint.delivered(message);
  assert.deepEqual([await jobs(), arrivals.filter((path) => path === "/fixed").length], [1, 30]);
  assert.equal((await endpoint.delivery(skipped)).skipped, true);
  pictures.recovered = page.url();
  await endpoint.open("?status=failed");
  await page.getByText("No failed messages").waitFor();

  answers.set("/fixed", 503);
  const late = await endpoint.tried();
  answers.set("/fixed", 200);
  await recovered(() => endpoint.patch({ disabled: true }));
  await notice("1 message will be resent once the endpoint is enabled");
  assert.equal((await endpoint.delivery(late)).status, PENDING);
  await recovered(async () => {
    await endpoint.patch({ disabled: false });
    await endpoint.delivered(late);
  });
  await notice("Nothing was resent");
}

/** Uses the page of a message, which `open` opens. `answer` tells the receiver what to do. */
async function skipAndResend(endpoint, { answer, publish, open }) {
  const status = (words) => page.locator("dl").getByText(words, { exact: true }).waitFor();
  const openRunning = async (key) => {
    answer("hold");
    const message = await publish(key);
    await attemptRuns();
    await open(message);
    return message;
  };
  const stale = await openRunning("stale");
  held.pop().end();
  await endpoint.delivered(stale);
  await button("Skip").click();
  await notice("The message was delivered, so it is not skipped");
  await status("Delivered");
  assert.equal((await endpoint.delivery(stale)).skipped, false);

  await open(stale);
  answer(200);
  await pressAgain("Resend", () => endpoint.attempted(stale, 2));
  await notice("The message is delivered");
  assert.deepEqual([(await endpoint.delivery(stale)).status, (await endpoint.attempts(stale)).length], [SUCCESS, 2]);
  await open(stale);
  answer(503);
  await pressAgain("Resend", () => endpoint.attempted(stale, 3));
  await notice("The message was delivered before, but its last attempt failed");

  for (const [code, state, words] of [[200, SUCCESS, "Delivered"], [503, FAIL, "Skipped"]]) {
    const running = await openRunning(`running-${code}`);
    await pressAgain("Skip");
    await notice("The message is skipped");
    await status("Skipped");
    held.pop().writeHead(code).end();
    await endpoint.attempted(running, 1);
    const delivery = await endpoint.delivery(running);
    assert.deepEqual([delivery.status, delivery.skipped], [state, state === FAIL]);
    await status(words);
    await notice(state === FAIL ? "The message is skipped" : "The message was delivered");
  }
  const skippedPage = page.url();

  const twice = await openRunning("twice");
  await pressAgain("Skip", async () => {
    held.pop().writeHead(503).end();
    await endpoint.attempted(twice, 1);
    await endpoint.act(twice, "resend");
  });
  await notice("The message has been resent since");
  await attemptRuns();
  held.pop().end();
  await endpoint.delivered(twice);
  return skippedPage;
}

async function messagesInThePortal() {
  const endpoint = await newEndpoint("ordered", 200, { ordering: "fifo_by_key" });
  pictures.skipped = await skipAndResend(endpoint, { ...endpoint, open: (message) => endpoint.open(`/message/${message}`) });
  endpoint.answer(503);
  await endpoint.tried("queue");
  await endpoint.open(`/message/${await endpoint.publish("queue")}`);
  await button("Resend").click();
  await notice("The message waits for earlier messages");

  // Neither disabling an endpoint nor erasing a payload hides an attempt that was running.
  const erase = (message) => done("DELETE", `${APP}/msg/${message}/content`);
  for (const [key, interrupt] of [["erased", erase], ["disabled", () => endpoint.patch({ disabled: true })]]) {
    endpoint.answer("hold");
    const message = await endpoint.publish(key);
    await attemptRuns();
    await interrupt(message);
    held.pop().end();
    await endpoint.delivered(message);
    assert.equal((await endpoint.attempts(message)).length, 1);
  }
}

async function resendInThePortalAndTheConsole() {
  const { id: app } = await read(APP);
  for (const where of ["portal", "console"]) {
    const endpoint = await newEndpoint(where, 200);
    const message = await endpoint.tried();
    const name = where === "portal" ? "Resend" : `Resend ${message}`;
    const open = () =>
      where === "portal" ? endpoint.open(`/message/${message}`) : page.goto(`${urls[0]}/console/endpoint?app=${app}&endpoint=${endpoint.id}`);
    await open();
    await pressAgain(name, () => endpoint.attempted(message, 2));
    await notice("The message is delivered");
    assert.deepEqual([(await endpoint.delivery(message)).status, (await endpoint.attempts(message)).length], [SUCCESS, 2]);
    await open();
    await endpoint.patch({ disabled: true });
    await button(name).click();
    await notice("The message waits until the endpoint is enabled");
    assert.equal((await endpoint.delivery(message)).status, PENDING);
    pictures[`waiting-in-${where}`] = page.url();
  }
}

async function enableAndDisable() {
  const endpoint = await newEndpoint("toggle", 200);
  for (const [name, disabled, now, other] of [["Disable", true, "disabled", "enabled"], ["Enable", false, "enabled", "disabled"]]) {
    await endpoint.open();
    await pressAgain(name, () => endpoint.patch({ disabled: !disabled }));
    await notice(`The endpoint has been ${other} since`);
    assert.equal((await read(endpoint.path)).disabled, !disabled);
    await endpoint.open();
    await endpoint.patch({ disabled });
    await button(name).click();
    await notice(`The endpoint is ${now}`);
    assert.equal((await read(endpoint.path)).disabled, disabled);
  }
}

async function sendExample() {
  const endpoint = await newEndpoint("example", 200, { filter: { site: "north" } });
  const statuses = async () => (await read(`${endpoint.path}/msg`)).data.map(({ status }) => status);
  await endpoint.open();
  await button("Send example").click();
  await pressAgain("Send");
  await notice("The example is delivered. Examples bypass the endpoint's filter");
  assert.deepEqual(await statuses(), [SUCCESS]);
  await endpoint.open();
  await endpoint.patch({ disabled: true });
  await button("Send example").click();
  await button("Send").click();
  await notice("The example was not sent, because the endpoint was disabled");
  assert.deepEqual(await statuses(), [FAIL, SUCCESS]);
}

async function secretAndHeaders() {
  const endpoint = await newEndpoint("headers", 200);
  const [secret, headers] = [`${endpoint.path}/secret`, `${endpoint.path}/headers`];
  await endpoint.open();
  await done("POST", `${secret}/rotate`, {});
  const secrets = [(await read(secret)).key];
  await button("Rotate").click();
  await pressAgain("Rotate secret", async () => secrets.push((await read(secret)).key));
  await notice("The secret is rotated");
  assert.notEqual(secrets[0], secrets[1]);
  assert.deepEqual([(await read(secret)).key, await page.locator("#secret").inputValue()], [secrets[1], secrets[1]]);

  const setHeader = (value) => done("PATCH", headers, { headers: { "X-Team": value } });
  const fill = async (name, value) => {
    await endpoint.open();
    await button("Add header").click();
    await page.getByLabel("Name", { exact: true }).fill(name);
    await page.getByLabel("Value").fill(value);
  };
  const mistakes = [["X Team", "a", "Name must consist of"], ["", "a", "Name must"], ["Host", "a", "Name is a header"], ["X", "ü", "Value must be"]];
  for (const [name, value, words] of [...mistakes, ["X", "a".repeat(5000), "The endpoint's headers must be"]]) {
    await fill(name, value);
    await button("Save header").click();
    await page.getByRole("alert").getByText(words).waitFor();
  }
  await fill(" X-Team ", " billing ");
  await pressAgain("Save header", () => setHeader(null));
  await notice("The header has been removed since");
  assert.deepEqual((await read(headers)).headers, {});
  await fill("X-Team", "billing");
  await setHeader("sales");
  await button("Save header").click();
  await notice("The header X-Team is saved");
  assert.deepEqual((await read(headers)).headers, { "X-Team": "billing" });
  await pressAgain("Remove X-Team", () => setHeader("sales"));
  await notice("The header X-Team has been added again since");
  assert.deepEqual((await read(headers)).headers, { "X-Team": "sales" });
  await setHeader(null);
  await button("Remove X-Team").click();
  await notice("The header is removed");
}

async function deleteEndpoint() {
  for (const before of [() => loseAnswers("Delete endpoint"), (endpoint) => done("DELETE", endpoint.path)]) {
    const endpoint = await newEndpoint("deleted", 200);
    await page.goto(`${urls[0]}/portal?done=deleted&of=${endpoint.id}`);
    assert.equal(await page.getByText("is deleted").count(), 0);
    await endpoint.open();
    await button("Delete").click();
    await before(endpoint);
    await button("Delete endpoint").click();
    await notice("The endpoint is deleted");
    await page.getByRole("heading", { name: "Endpoints", exact: true }).waitFor();
    assert.equal((await call("GET", endpoint.path)).status, 404);
  }
}

async function eventsOfAnInbox() {
  const [path, secret] = ["/hooks/stripe", "whsec_console"];
  await done("PUT", "/v1/gates/shop", { upstream: origin, routes: [{ path, receive: { provider: "stripe", secrets: [secret] } }] });
  const send = async (id) => {
    const [body, at] = [JSON.stringify({ id, type: "paid" }), Math.floor(Date.now() / 1000)];
    const signature = `t=${at},v1=${createHmac("sha256", secret).update(`${at}.${body}`).digest("hex")}`;
    return (await fetch(process.env.GATE + path, { method: "POST", headers: { "stripe-signature": signature }, body })).ok;
  };
  await until("the gate takes events", () => send("first"));
  const [{ name, app_id: appId, endpoint_id: endpointId }] = (await read("/v1/gates/shop/inboxes")).inboxes;
  const endpoint = endpointOf(`/api/v1/app/${appId}`, endpointId);
  const idOf = async (event) => (await read(`/api/v1/app/${appId}/msg/${event}`)).id;
  await endpoint.delivered(await idOf("first"));
  const publish = async (event) => {
    assert.ok(await send(event));
    return await idOf(event);
  };
  const open = (message) => page.goto(`${urls[0]}/console/inbox/shop/${name}/${message}`);
  pictures["skipped-event"] = await skipAndResend(endpoint, { answer: (next) => answers.set(path, next), publish, open });
}

try {
  await done("POST", "/api/v1/app", { name: "Shop", uid: "shop" });
  await page.goto((await (await done("POST", "/api/v1/auth/app-portal-access/shop", {})).json()).url, { waitUntil: "commit" });
  const steps = [save, recover, messagesInThePortal, resendInThePortalAndTheConsole, enableAndDisable, sendExample, secretAndHeaders];
  for (const step of [...steps, deleteEndpoint, eventsOfAnInbox]) await step();
  await everybodyCanUse(pictures, await page.context().cookies());
} catch (error) {
  console.error(page.url(), await page.locator("body").innerText());
  throw error;
} finally {
  await browser.close();
  receiver.close();
  receiver.closeAllConnections();
}
