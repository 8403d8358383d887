// Starts Swagger UI. URLs are relative to the page, because a proxy may add a path prefix.
const base = new URL(".", location.href);
const response = await fetch(new URL("v1/openapi.json", base));
if (response.ok) {
  SwaggerUIBundle({
    dom_id: "#api",
    spec: { ...(await response.json()), servers: [{ url: base.href.replace(/\/$/, "") }] },
    defaultModelsExpandDepth: 0,
    persistAuthorization: false, // the token stays in memory
    validatorUrl: null,
  });
} else {
  const message = `The node responded with status ${response.status}. Reload the page.`;
  document.getElementById("api").textContent = message;
}
