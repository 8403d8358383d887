// Verifies that a data subject's access log is complete, and that the page displays the verified log.

import { ring } from "./ring.js";

const status = document.getElementById("check");
const print = document.getElementById("print");

function showState(state) {
  for (const item of status.children) item.hidden = item.dataset.state !== state;
}

async function fetchText(url) {
  const response = await fetch(url);
  if (!response.ok) throw new Error(`${url}: ${response.status}`);
  return response.text();
}

/** Returns whether the page lists the same receipts as the access log. */
function matchesPage(accessLog) {
  const marked = document.querySelectorAll("[data-receipts]");
  const displayed = Array.from(marked, (item) => item.dataset.receipts.trim().split(/\s+/)).flat();
  const logged = JSON.parse(accessLog).entries.flatMap(({ receipts }) => receipts);
  const expected = logged.map((item) => item.record_id.slice(0, 16));
  return displayed.sort().join() === expected.sort().join();
}

async function check() {
  showState("checking");
  const { InvalidProof, Unconfirmed } = await import("./verify.js");
  try {
    const { verifyAccessLog } = await import("./access-log.js");
    const { verifyAnchored } = await import("./anchor.js");
    const accessLog = await fetchText(status.dataset.list);
    const result = await verifyAnchored(verifyAccessLog, accessLog);
    if (!matchesPage(accessLog)) return showState("invalid");
    document.getElementById("complete").hidden = !result.is_complete;
    const unopened = document.getElementById("unopened");
    unopened.hidden = !result.unopened;
    unopened.textContent = unopened.textContent.replace("{unopened}", result.unopened);
    const isConfirmed = result.offices.every((provider) => provider.confirmed.length);
    document.getElementById("counted")?.toggleAttribute("hidden", !isConfirmed);
    document.getElementById("uncounted")?.toggleAttribute("hidden", isConfirmed);
    document.getElementById("seal").replaceChildren(ring(result.voters));
    return showState(result.is_whole ? "valid" : "partial");
  } catch (error) {
    if (error instanceof Unconfirmed) return showState("unconfirmed");
    return showState(error instanceof InvalidProof ? "invalid" : "unchecked");
  }
}

if (globalThis.isSecureContext) check();

print.hidden = false;
print.addEventListener("click", () => globalThis.print());
addEventListener("beforeprint", () => {
  for (const item of document.querySelectorAll("details")) item.open = true;
});
// Reload a page from the back/forward cache, because another user may have signed in since.
addEventListener("pageshow", (event) => event.persisted && location.reload());
