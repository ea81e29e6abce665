// Says so when a live part of a page no longer follows the cluster, and greys that part.

/* global clockOffsetMs, createNotice, document, fromNow, parsePage, reasonIn */

/** Returns the time on the node's clock. */
const nodeTime = () => new Date(Date.now() + clockOffsetMs);
const loadedAt = nodeTime();
/** @type {WeakMap<Element, Date>} */
const updatedAt = new WeakMap();
/** @type {WeakSet<XMLHttpRequest>} the answers that were not shown, because that would have taken the focus away */
const heldAnswers = new WeakSet();

/**
 * Returns why a request has not updated its part, or null if it has.
 * @param {XMLHttpRequest} request
 */
function whyStale(request) {
  if (request.status === 200) return heldAnswers.has(request) ? "Updates wait until the focus leaves the grey part." : null;
  return reasonIn(parsePage(request.responseText)) ?? "The server doesn't answer.";
}

function showStaleNotice() {
  const [shown, part] = [".stale-notice", "[data-stale]"].map((selector) => document.querySelector(selector));
  // A screen reader says a new notice aloud, so the same one stays.
  if (shown?.dataset.reason === part?.dataset.stale) return;
  shown?.remove();
  if (!part) return;
  const since = (updatedAt.get(part) ?? loadedAt).toISOString();
  const exact = `${since.slice(0, 10)} ${since.slice(11, 19)} UTC`;
  const ago = Object.assign(document.createElement("time"), { dateTime: since, title: exact, textContent: fromNow(Date.parse(since) - nodeTime().getTime()) });
  const reload = Object.assign(document.createElement("a"), { href: "", textContent: "Reload" });
  const notice = createNotice("warning stale-notice", `No update since ${exact} (`, ago, `). ${part.dataset.stale} `, reload);
  notice.dataset.reason = part.dataset.stale;
  document.querySelector(".heading")?.after(notice);
}

document.addEventListener("htmx:beforeSwap", ({ detail }) => detail.isHeld && heldAnswers.add(detail.xhr));

document.addEventListener("htmx:afterRequest", ({ detail: { elt: part, xhr } }) => {
  const reason = whyStale(xhr);
  if (reason) {
    part.dataset.stale = reason;
  } else {
    delete part.dataset.stale;
    updatedAt.set(part, nodeTime());
  }
  showStaleNotice();
});
