// Some parts of a page are read again every two seconds. Somebody who reads or tabs through them must not lose their
// place.
document.addEventListener("htmx:beforeSwap", ({ detail }) => {
  if (!detail.shouldSwap) return;
  const part = detail.target;
  const next = document.createElement("template");
  next.innerHTML = detail.serverResponse;
  // A screen reader would lose its place, and say every notice again.
  if (next.innerHTML === part.innerHTML) {
    detail.shouldSwap = false;
    return;
  }
  const focused = document.activeElement;
  if (!part.contains(focused)) return;
  // The focus goes to the same link. If there is none, the part stays as it is until the focus leaves it.
  const sameLinks = (root) => [...root.querySelectorAll("a")].filter((link) => link.getAttribute("href") === focused.getAttribute("href"));
  const place = sameLinks(part).indexOf(focused);
  detail.shouldSwap = sameLinks(next.content)[place] !== undefined;
  if (!detail.shouldSwap) return;
  part.addEventListener("htmx:afterSwap", () => sameLinks(part)[place].focus({ preventScroll: true }), { once: true });
});
