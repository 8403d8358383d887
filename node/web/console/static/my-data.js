// Verifies that a data subject's access log is complete, and that the page displays the verified log.

const status = document.getElementById("check");
const print = document.getElementById("print");

function showState(state) {
  for (const item of status.children) item.hidden = item.dataset.state !== state;
}

function showProgress(share) {
  status.querySelector("progress").value = share;
}

/** Shows the date of the trust anchor, on which the verdict depends, in the page's time zone. */
function showAnchor({ time_ms: time }) {
  const language = document.documentElement.lang.replace(/^en$/, "en-GB");
  const offsetMs = -Date.parse(`1970-01-01T00:00${status.dataset.utcOffset}`);
  const options = { dateStyle: "medium", timeStyle: "short", timeZone: "UTC" };
  const date = new Intl.DateTimeFormat(language, options).format(time + offsetMs);
  const anchor = document.getElementById("anchor");
  anchor.textContent = anchor.textContent.replace("{time}", date);
  anchor.hidden = false;
}

async function fetchText(url) {
  const response = await fetch(url);
  if (!response.ok) throw new Error(`${url}: ${response.status}`);
  return response.text();
}

/** Returns whether the page lists the proven periods, receipts, searches, exports and calls, and no others. */
function matchesPage({ period, periods, accesses, notices }) {
  const marked = (name) => Array.from(document.querySelectorAll(`[data-${name}]`), (item) => item.dataset[name]);
  const displayed = marked("receipts").flatMap((ids) => ids.trim().split(/\s+/));
  const proven = accesses.flatMap(({ records }) => records.map((id) => id.slice(0, 16)));
  const provenIds = new Set(proven);
  const hasReceipts = "truncated" in status.dataset
    ? displayed.every((id) => provenIds.has(id))
    : displayed.sort().join() === proven.sort().join();
  const counts = notices.map((each) => `${each.grant_id} ${each.searches} ${each.exports} ${each.calls}`);
  const bounds = periods.map((each) => `${each.number} ${each.start_ms} ${each.end_ms}`);
  const hasPeriods = status.dataset.shown === `${period}` && marked("period").join() === bounds.join();
  return hasPeriods && hasReceipts && marked("notice").join() === counts.join();
}

/** Returns whether the page names the proven numbers, and every register that the proof does not fully cover. */
function matchesScope({ identifiers, uncovered }) {
  const numbers = Array.from(document.querySelectorAll("#searched b"), (item) => item.textContent);
  const named = Array.from(document.querySelectorAll("[data-uncovered]"), (item) => item.dataset.uncovered);
  const isSamePerson = !identifiers.length || JSON.stringify(numbers) === JSON.stringify(identifiers);
  return isSamePerson && Object.keys(uncovered).every((name) => named.includes(name));
}

async function check() {
  showState("checking");
  const { InvalidProof, Unconfirmed } = await import("./verify.js");
  try {
    const { verifyAccessLog } = await import("./access-log.js");
    const { verifyAnchored } = await import("./anchor.js");
    const accessLog = await fetchText(status.dataset.list);
    const result = await verifyAnchored((...files) => verifyAccessLog(...files, showProgress), accessLog);
    const { facts } = result;
    if (!matchesPage(facts) || !matchesScope(facts)) return showState("invalid");
    // The portal also knows of departments that are late with their index, which no proof shows.
    const isPartial = "partial" in status.dataset;
    const complete = document.getElementById("complete");
    if (facts.is_whole && Number(complete.dataset.until) > facts.until_ms) return showState("invalid");
    complete.hidden = !facts.has_all_lookups || isPartial;
    const unopenedCount = facts.providers.reduce((sum, provider) => sum + provider.unopened, 0);
    const unopened = document.getElementById("unopened");
    unopened.hidden = !unopenedCount;
    unopened.textContent = unopened.textContent.replace("{unopened}", unopenedCount);
    const isConfirmed = facts.providers.every((provider) => provider.confirmed.length);
    document.getElementById("uncounted")?.toggleAttribute("hidden", isConfirmed);
    showAnchor(result.anchor);
    // The page of a new period says that there is no log yet.
    const isNew = facts.providers.every((provider) => !provider.until_ms && provider.is_current);
    if (!facts.is_whole && !isNew) {
      document.getElementById("incomplete").hidden = false;
      document.getElementById("no-accesses")?.remove();
    }
    return showState((facts.is_whole || isNew) && !isPartial ? "valid" : "partial");
  } catch (error) {
    if (!(error instanceof Unconfirmed)) return showState(error instanceof InvalidProof ? "invalid" : "unchecked");
    showAnchor(error.values.anchor);
    return showState("unconfirmed");
  }
}

if (globalThis.isSecureContext) check();

print.hidden = false;
print.addEventListener("click", () => globalThis.print());
addEventListener("beforeprint", () => {
  for (const item of document.querySelectorAll("details:not(#periods)")) item.open = true;
});
// Reload a page from the back/forward cache, because another user may have signed in since.
addEventListener("pageshow", (event) => event.persisted && location.reload());
