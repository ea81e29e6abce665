// What the tests of the console and the portal share: Chromium, calls to the nodes, and what every page must allow.
//
// Both get the directory with the packages, and the URLs of the nodes. With PICTURES=DIRECTORY, they store pictures of the pages there.

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";

export const [modules, ...urls] = process.argv.slice(2);
const require = createRequire(join(modules, "node_modules", "x.js"));
const { chromium } = require("playwright-core");
const axe = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
const pictures = process.env.PICTURES;

let turn = 0;
export async function call(method, path, body) {
  const url = urls[turn++ % urls.length] + path;
  return await fetch(url, { method, headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
}

export async function done(method, path, body) {
  const answer = await call(method, path, body);
  assert.ok(answer.ok, `${method} ${path}: ${answer.status} ${await answer.clone().text()}`);
  return answer;
}

const program = ["/usr/bin/chromium", "/usr/bin/chromium-browser", "/usr/bin/google-chrome"].find(existsSync);
const quiet = ["--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
export const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? program, args: quiet });

/** Fails if a page runs or loads anything that its policy forbids. */
export function watch(page) {
  page.on("pageerror", (error) => assert.fail(`${page.url()}: ${error.message}`));
  page.on("console", (message) => assert.ok(!message.text().includes("Content Security Policy"), message.text()));
  return page;
}

export const hasFocus = (element) => element.evaluate((found) => found === document.activeElement);

/** Looks at pages, given by name and URL, in light and dark, wide and narrow. A URL may come with another status than 200. */
export async function everybodyCanUse(pages, cookies = []) {
  // The check for accessibility is a script of its own.
  const context = await browser.newContext({ bypassCSP: true });
  await context.addCookies(cookies);
  const page = await context.newPage();
  for (const [name, given] of Object.entries(pages)) {
    const [url, status = 200] = [given].flat();
    // A chart takes a moment to follow the screen, so the screen only grows.
    await page.setViewportSize({ width: 390, height: 860 });
    assert.equal((await page.goto(url)).status(), status, name);
    await page.keyboard.press("Tab");
    assert.equal(await page.evaluate(() => document.activeElement.textContent), "Skip to the content", name);
    await page.evaluate(() => document.activeElement.blur());
    await page.evaluate(() => document.querySelectorAll("details").forEach((details) => (details.open = true)));
    await page.evaluate(axe);
    for (const width of [390, 1280]) {
      await page.setViewportSize({ width, height: 860 });
      const beyond = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
      assert.ok(beyond <= 0, `${name}, ${width} wide: ${beyond} pixels lie beyond the screen`);
      for (const colorScheme of ["light", "dark"]) {
        await page.emulateMedia({ colorScheme });
        if (pictures) await page.screenshot({ path: join(pictures, `${name}-${colorScheme}-${width}.png`), fullPage: true });
        assert.deepEqual(await page.evaluate(violations, colorScheme), [], `${name}, ${colorScheme}, ${width} wide`);
      }
    }
  }
  await context.close();
}

/** Runs axe in the page. Dark differs from light only in its colours. */
async function violations(colorScheme) {
  // axe skips what is hidden, so the menu and all dialogs become a part of the page.
  const style = document.head.appendChild(document.createElement("style"));
  style.textContent = "[popover] { display: block; position: static !important }";
  const rules = colorScheme === "dark" ? { runOnly: ["color-contrast", "link-in-text-block"] } : {};
  const found = await globalThis.axe.run({ resultTypes: ["violations"], ...rules });
  style.remove();
  return found.violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
}
