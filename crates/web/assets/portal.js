const isFramed = window.top !== window;

// A link to the portal has its token behind the #, so that the token is in no log. It goes into a form, and out of the
// address.
function signInByLink() {
  const token = location.hash.slice(1);
  if (!token.startsWith("appsk_")) return;
  if (isFramed) window.name = "";
  history.replaceState(null, "", location.pathname);
  // The page may belong to the account that was signed in before.
  document.body.hidden = true;
  const form = document.createElement("form");
  form.method = "post";
  form.action = "/portal/session";
  for (const [name, value] of [["token", token], ["next", location.pathname]]) {
    form.append(Object.assign(document.createElement("input"), { type: "hidden", name, value }));
  }
  document.body.append(form);
  form.submit();
}

// All frames on a site share the cookie, so another tab may have replaced it. A frame's name outlasts its pages, and so
// tells which application its link was for.
const app = document.querySelector("meta[name=app]")?.content;
if (isFramed && !location.hash.startsWith("#appsk_")) {
  if (!window.name.startsWith("app_")) window.name = new URLSearchParams(location.search).get("app") ?? app ?? "";
  if (app && window.name !== app) {
    const why = "This browser has opened the portal of another account since. Reload the page to go on with this one.";
    document.body.replaceChildren(createNotice("warning", why));
  }
}
document.addEventListener("htmx:configRequest", ({ detail }) => (detail.parameters.app = app));

signInByLink();
// A link to the page that is open loads nothing.
window.addEventListener("hashchange", signInByLink);

document.addEventListener("click", async (event) => {
  const button = event.target.closest("[data-copy]");
  if (!button) return;
  const field = document.getElementById(button.dataset.copy);
  field.select();
  try {
    await navigator.clipboard.writeText(field.value);
    button.textContent = "Copied";
  } catch {
    // Without https, browsers don't let scripts copy. The text is selected, so the keyboard can.
    button.textContent = "Selected";
  }
});
