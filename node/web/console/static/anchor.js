// Verifies a file against the trust anchor that this node serves, or that the offline page embeds.

import { Unconfirmed } from "./verify.js";

async function loadTrusted(name, query = "") {
  const embedded = document.getElementById(name);
  if (embedded) return embedded.textContent;
  const response = await fetch(new URL(`../../../verify/${name}.json${query}`, import.meta.url));
  if (!response.ok) throw Object.assign(new Error(response.statusText), { code: "node-silent" });
  return response.text();
}

/**
 * Returns `check(text, genesis, voters)`. If former voters signed the file, asks the node for a
 * consistency proof, which tells the node the size of the file's Merkle tree and nothing else.
 */
export async function verifyAnchored(check, text) {
  const [genesis, voters] = await Promise.all([loadTrusted("genesis"), loadTrusted("voters")]);
  try {
    return await check(text, genesis, voters);
  } catch (error) {
    if (!(error instanceof Unconfirmed)) throw error;
    return check(text, genesis, await loadTrusted("voters", `?tree_size=${error.values.tree_size}`));
  }
}
