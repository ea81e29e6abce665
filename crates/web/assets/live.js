const withoutTimes = (root) => root.innerHTML.replace(/(<time [^>]*>)[^<]*/g, "$1").replace(/(<details [^>]*) open=""/g, "$1");

// Some parts of a page are read again every two seconds. Somebody who reads or tabs through them must not lose their
// place.
document.addEventListener("htmx:beforeSwap", ({ detail }) => {
  if (!detail.shouldSwap) return;
  const part = detail.target;
  const next = document.createElement("template");
  next.innerHTML = detail.serverResponse;
  // A screen reader would lose its place, and say every notice again.
  if (withoutTimes(next) === withoutTimes(part)) {
    detail.shouldSwap = false;
    return;
  }
  const opened = [...part.querySelectorAll("details[open]")].map(({ id }) => id);
  part.addEventListener("htmx:afterSwap", () => opened.forEach((id) => document.getElementById(id)?.setAttribute("open", "")), { once: true });
  const focused = document.activeElement;
  // htmx gives the focus to the element with the same id.
  if (!part.contains(focused) || (focused.id && next.content.getElementById(focused.id))) return;
  // The focus goes to the same link. If there is none, the part stays as it is until the focus leaves it.
  const sameLinks = (root) => [...root.querySelectorAll("a")].filter((link) => link.getAttribute("href") === focused.getAttribute("href"));
  const place = sameLinks(part).indexOf(focused);
  detail.shouldSwap = sameLinks(next.content)[place] !== undefined;
  detail.isHeld = !detail.shouldSwap;
  if (!detail.shouldSwap) return;
  part.addEventListener("htmx:afterSwap", () => sameLinks(part)[place].focus({ preventScroll: true }), { once: true });
});

// Times like "3 min ago" stay true, by the node's clock. text.rs writes them in the same way.
const clockOffsetMs = Number(document.querySelector("meta[name=now]").content) - Date.now();

function fromNow(ms) {
  const seconds = Math.round(Math.abs(ms) / 1000);
  if (seconds === 0) return "now";
  const units = [[60, 1, "s"], [5400, 60, "min"], [172800, 3600, "h"], [Infinity, 86400, "days"]];
  const [, length, unit] = units.find(([below]) => seconds < below);
  const span = `${Math.round(seconds / length).toLocaleString("en")} ${unit}`;
  return ms > 0 ? `in ${span}` : `${span} ago`;
}

setInterval(() => {
  for (const time of document.querySelectorAll("time[title]")) {
    const text = fromNow(Date.parse(time.dateTime) - Date.now() - clockOffsetMs);
    if (time.firstChild.data !== text) time.firstChild.data = text;
  }
}, 5000);
