// Submits the forms that change something without leaving their page. So a form that is refused, or gets no answer,
// keeps its input and shows why.

/* global document, DOMParser, history, htmx, location, window */
/* exported createNotice, parsePage, reasonIn */

const NO_ANSWER = "There was no answer, so this may or may not be done.";

/**
 * @param {string} tone
 * @param {...(string | Node)} content
 */
function createNotice(tone, ...content) {
  const notice = Object.assign(document.createElement("div"), { className: `notice ${tone}`, role: "alert", tabIndex: -1 });
  notice.appendChild(document.createElement("div")).append(...content);
  return notice;
}

/** @param {string} html */
function parsePage(html) {
  return new DOMParser().parseFromString(html, "text/html");
}

/**
 * Returns the reason that an error page or a sign-in page gives.
 * @param {Document} page
 */
function reasonIn(page) {
  return page.querySelector(".alone [role=alert]")?.textContent;
}

/**
 * @param {HTMLFormElement} form
 * @param {string} reason
 */
function showRefusal(form, reason) {
  const notice = createNotice("bad refusal", reason);
  const buttons = form.querySelector(".buttons");
  // A button that stands alone has no room for a notice.
  if (buttons) buttons.before(notice);
  else document.querySelector(".heading, h1")?.after(notice);
  notice.focus();
}

/**
 * Says that a form's outcome is unknown. Returns whether the form stays locked, because it might act twice.
 * @param {HTMLFormElement} form
 */
function showNoAnswer(form) {
  const actsAgain = form.querySelector("[data-acts-again]") !== null;
  showRefusal(form, `${NO_ANSWER} ${actsAgain ? "Reload the page to find out." : "It is safe to try again."}`);
  return actsAgain;
}

/**
 * Shows a page with which the node has answered a form, such as a preview.
 * @param {Element} main
 * @param {string} anchor the id of the element to scroll to, or an empty string
 */
function showContent(main, anchor) {
  document.querySelector("main")?.replaceWith(main);
  htmx.process(main);
  htmx.trigger(main, "htmx:afterSettle");
  const news = (document.getElementById(anchor) ?? main).querySelector("[autofocus], [role=alert], [role=status], .notice");
  if (news && !news.matches("[autofocus]")) news.tabIndex = -1;
  news?.focus();
}

/**
 * Submits a form. Returns whether it stays locked, as while the browser goes on to another page.
 * @param {HTMLFormElement} form
 * @param {HTMLElement | null} button
 */
async function submit(form, button) {
  // A field can have the name `action` or `method`, and then hides that property of its form.
  const address = new URL(button?.getAttribute("formaction") ?? form.getAttribute("action") ?? "", location.href);
  const body = new URLSearchParams([...new FormData(form, button)]);
  const response = await fetch(address, { method: "POST", body, headers: { "onceward-form": "true" }, signal: AbortSignal.timeout(30_000) });
  if (response.status === 204) {
    const next = new URL(response.headers.get("location"), location.href);
    // With a fragment, the same page would only scroll.
    if (next.pathname + next.search === location.pathname + location.search) next.hash = "";
    location.assign(next);
    return true;
  }
  if (response.status === 504) return showNoAnswer(form);
  const text = await response.text();
  const page = parsePage(text);
  const main = page.querySelector("body:is(.console, .portal) > main");
  // An answer that is neither a page nor a problem comes from a proxy, which may have passed the request on.
  const detail = response.headers.get("content-type")?.includes("problem+json") && JSON.parse(text).detail;
  const reason = reasonIn(page) ?? (detail && `This was refused: ${detail}.`);
  if (main) showContent(main, address.hash.slice(1));
  else if (reason) showRefusal(form, reason);
  else return showNoAnswer(form);
  return false;
}

document.addEventListener("submit", async (event) => {
  const form = event.target;
  // Pasted text often ends in a space or a line break.
  for (const input of form.querySelectorAll("input:not([type=hidden], [type=checkbox], [type=radio])")) input.value = input.value.trim();
  if (form.getAttribute("method") !== "post") return;
  event.preventDefault();
  if (form.ariaBusy) return;
  form.ariaBusy = "true";
  for (const notice of document.querySelectorAll(".refusal, main > [role=status]")) notice.remove();
  const staysLocked = await submit(form, event.submitter).catch(() => showNoAnswer(form));
  if (!staysLocked) form.ariaBusy = null;
});

// Back can bring a page from memory, with its figures and its forms as they were left.
window.addEventListener("pageshow", ({ persisted }) => persisted && location.reload());

// A confirmation is true right after its action, so a reload must not show it again.
const here = new URL(location.href);
if (here.searchParams.has("done")) {
  here.searchParams.delete("done");
  history.replaceState(null, "", here);
}
