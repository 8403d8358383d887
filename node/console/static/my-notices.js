// Verifies that a correction left out no recipient, and that the page displays the verified list.

import { verifyAnchored } from "./anchor.js";
import { verifyNotices } from "./notices.js";
import { InvalidProof } from "./verify.js";

const status = document.getElementById("notices-check");

function showState(state) {
  for (const item of status.children) item.hidden = item.dataset.state !== state;
}

/** Returns whether the page lists the proven recipients. One may have confirmed since it was loaded. */
function matchesPage({ request_id: requestId, recipients }) {
  const proven = new Map(recipients.map((each) => [each.grant_id, each.state]));
  const displayed = Array.from(document.querySelectorAll("[data-recipient]"), (item) => item.dataset);
  const isProven = ({ recipient, noticeState }) => proven.has(recipient) && ["pending", proven.get(recipient)].includes(noticeState);
  return requestId === status.dataset.request && displayed.length === proven.size && displayed.every(isProven);
}

async function check() {
  showState("checking");
  try {
    const response = await fetch(status.dataset.proof);
    if (!response.ok) return showState("unchecked");
    const { facts } = await verifyAnchored(verifyNotices, await response.text());
    if (!matchesPage(facts)) return showState("invalid");
    document.getElementById("notices-uncounted").hidden = facts.is_recounted;
    return showState(facts.is_whole && !("incomplete" in status.dataset) ? "valid" : "partial");
  } catch (error) {
    return showState(error instanceof InvalidProof ? "invalid" : "unchecked");
  }
}

if (globalThis.isSecureContext) check();
