// A link to the portal has its token behind the #, so that the token is in no log. It goes into a form, and out of the
// address.
const token = location.hash.slice(1);
if (token.startsWith("appsk_")) {
  history.replaceState(null, "", location.pathname);
  const form = document.createElement("form");
  form.method = "post";
  form.action = "/portal/session";
  const field = document.createElement("input");
  field.type = "hidden";
  field.name = "token";
  field.value = token;
  form.append(field);
  document.body.append(form);
  form.submit();
}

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
