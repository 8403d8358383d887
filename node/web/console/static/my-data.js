// Verifies that a data subject's access log is complete, and that the page displays the verified log.

import { classifyError, fetchText, load, matches } from "./proofs.js";
import { formatMinute } from "./times.js";

const DAY_MS = 86_400_000;

const status = document.getElementById("check");
const print = document.getElementById("print");

/** Shows the statuses, reasons and marks that belong to a result of the check. */
function showState(state) {
  for (const item of document.querySelectorAll("[data-state]")) item.hidden = !item.dataset.state.split(" ").includes(state);
  status.className = `verdict ${status.querySelector("[role=status] > :not([hidden])").className}`;
  status.dataset.result = state;
  if (["gaps", "invalid", "unconfirmed", "unavailable"].includes(state)) {
    document.getElementById("no-accesses")?.remove();
    document.getElementById("no-entries")?.removeAttribute("hidden");
  }
}

function showProgress(share) {
  status.querySelector("progress").value = share;
}

/** Shows the time of the trust anchor, on which the verdict depends. */
function showAnchor({ time_ms: time }) {
  const anchor = document.getElementById("anchor");
  const [before, after] = anchor.textContent.split("{time}");
  anchor.replaceChildren(before, Object.assign(document.createElement("time"), { textContent: formatMinute(time) }), after);
  anchor.hidden = false;
}

const marked = (name) => Array.from(document.querySelectorAll(`[data-${name}]`), (item) => item.dataset[name]);

/** Returns whether an access has this time. Of a day's folded accesses, the facts have only the last. */
function hasTime({ records, time_ms: last }, time) {
  return time === last || (records.length > 1 && time < last && time >= last - (last % DAY_MS));
}

/** Returns whether the page lists the proven accesses with their terms, and no others. */
function matchesAccesses({ accesses }, grants) {
  const proven = new Map();
  for (const access of accesses) {
    const { consumer, provider, dataset, mode, purpose, description } = access;
    for (const id of access.records) {
      const key = JSON.stringify([id.slice(0, 16), consumer, `${provider}/${dataset}`, mode, purpose, description]);
      if (!proven.has(key)) proven.set(key, { candidates: [], shown: 0 });
      proven.get(key).candidates.push(access);
    }
  }
  for (const [records, terms, time, fields, isEmergency] of marked("receipts").flatMap((text) => JSON.parse(text))) {
    const entries = records.map((id) => proven.get(JSON.stringify([id, ...terms])));
    for (const entry of entries) {
      if (!entry || entry.shown === entry.candidates.length) return false;
      entry.shown += 1;
    }
    // A record can have several receipts about the person, and the page can fold several grants.
    const candidates = entries.flatMap((entry) => entry.candidates);
    const isProven =
      candidates.some((each) => hasTime(each, time)) &&
      candidates.some((each) => Boolean(grants.get(each.grant_id).emergency) === isEmergency) &&
      candidates.some((each) => each.records.length > 1 || each.fields.every((name) => fields.includes(name))) &&
      fields.every((name) => candidates.some((each) => each.fields.includes(name)));
    if (!isProven) return false;
  }
  return "truncated" in status.dataset || [...proven.values()].every((entry) => entry.shown === entry.candidates.length);
}

/** Returns whether the page lists the proven searches, exports and calls with their terms, and no others. */
function matchesNotices({ notices }, grants) {
  const claims = marked("notice").map((text) => JSON.parse(text));
  const proven = notices.map((notice) => ({ ...notice, has_voids: grants.get(notice.grant_id).voided > 0 }));
  return claims.length === proven.length && proven.every((notice, i) => matches(notice, claims[i]));
}

function matchesPeriods({ period, periods }) {
  const bounds = periods.map((each) => `${each.number} ${each.start_ms} ${each.end_ms}`);
  return status.dataset.shown === `${period}` && marked("period").join() === bounds.join();
}

/** Returns the grants in an access log that has been verified, by ID. */
async function readGrants(accessLog) {
  const { GRANT, unbase64, unpack } = await load("./verify.js");
  const { grants } = JSON.parse(accessLog).statement;
  return new Map(grants.map((each) => [each.grant_id, GRANT(unpack(unbase64(each.state.value)))]));
}

/** Returns whether the page names the proven numbers, and every register that the proof does not fully cover. */
function matchesScope({ identifiers, uncovered }) {
  const numbers = Array.from(document.querySelectorAll("#searched b"), (item) => item.textContent);
  const named = Array.from(document.querySelectorAll("[data-uncovered]"), (item) => item.dataset.uncovered);
  const isSamePerson = !identifiers.length || JSON.stringify(numbers) === JSON.stringify(identifiers);
  return isSamePerson && Object.keys(uncovered).every((name) => named.includes(name));
}

const countUnopened = ({ providers }) => providers.reduce((sum, provider) => sum + provider.unopened, 0);

/** Returns how complete the proof shows the log to be. The page adds the gaps that no proof shows. */
function assessCompleteness(facts) {
  if (facts.has_all_lookups) return facts.is_complete ? "complete" : "limited";
  const isNew = facts.providers.every((provider) => !provider.until_ms && provider.is_current);
  if (facts.is_whole || isNew) return "valid";
  // No proof shows that an exchange was interrupted, so the page lists those among its reasons.
  const interrupted = marked("interrupted").reduce((sum, count) => sum + Number(count), 0);
  const hasNoGap = facts.providers.every((each) => each.is_whole && each.is_current && !each.differing.length);
  return hasNoGap && countUnopened(facts) <= interrupted ? "limited" : "gaps";
}

async function check() {
  showState("checking");
  try {
    const { verifyAccessLog } = await load("./access-log.js");
    const { verifyAnchored } = await load("./anchor.js");
    const accessLog = await fetchText(status.dataset.list);
    const result = await verifyAnchored((...files) => verifyAccessLog(...files, showProgress), accessLog);
    const { facts } = result;
    const grants = await readGrants(accessLog);
    const comparisons = [matchesAccesses, matchesNotices, matchesPeriods, matchesScope];
    if (!comparisons.every((compare) => compare(facts, grants))) return showState("invalid");
    const state = assessCompleteness(facts);
    if (state !== "gaps" && Number(status.dataset.until) > facts.until_ms) return showState("invalid");
    const unopened = document.getElementById("unopened");
    unopened.hidden = state !== "gaps" || !countUnopened(facts);
    unopened.textContent = unopened.textContent.replace("{unopened}", countUnopened(facts));
    showAnchor(result.anchor);
    return showState(state);
  } catch (error) {
    if (error.code !== "unconfirmed") return showState(classifyError(error));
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
