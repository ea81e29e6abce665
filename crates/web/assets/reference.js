// Starts the viewer of /docs. A token stays in the page's memory.

/* global document, SwaggerUIBundle */

const [form, problem] = ["token", "problem"].map((id) => document.getElementById(id));

/** @param {string} token */
async function show(token) {
  const answer = await fetch("/openapi.json", { headers: token ? { authorization: `Bearer ${token}` } : {} });
  const spec = await answer.json();
  form.hidden = answer.ok;
  problem.textContent = answer.ok || (answer.status === 401 && !token) ? "" : spec.detail;
  if (!answer.ok) return form.token.focus();
  const viewer = SwaggerUIBundle({
    spec,
    dom_id: "#viewer",
    deepLinking: true,
    tryItOutEnabled: true,
    defaultModelsExpandDepth: -1,
    validatorUrl: null,
    onComplete: () => token && viewer.preauthorizeApiKey("token", token),
  });
}

const start = () => show(form.token.value.trim()).catch((error) => (problem.textContent = error.message));
form.addEventListener("submit", (event) => {
  event.preventDefault();
  start();
});
start();
