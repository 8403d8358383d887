// Fetches the proofs behind a page's marks, and classifies what goes wrong.

const ATTEMPTS_MAX = 4;
const RETRY_MS = 1000;
const RESPONSE_TIMEOUT_MS = 30_000;
const BUSY = [429, 503];
const UNAVAILABLE = [401, 403, 502, 504, ...BUSY];

class Unavailable extends Error {}

function throwUnavailable(cause) {
  throw new Unavailable("no response", { cause });
}

/** Imports a module, and reports a network failure like that of a proof. */
export const load = (path) => import(path).catch(throwUnavailable);

/** Returns a file's content, and retries while the node is busy. */
export async function fetchText(url, attempt = 1) {
  const controller = new AbortController();
  const timer = setTimeout(() => controller.abort(), RESPONSE_TIMEOUT_MS);
  const response = await fetch(url, { signal: controller.signal }).catch(throwUnavailable);
  clearTimeout(timer); // a long access log may take longer to download
  if (response.ok) return response.text().catch(throwUnavailable);
  if (BUSY.includes(response.status) && attempt < ATTEMPTS_MAX) {
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    return fetchText(url, attempt + 1);
  }
  if (UNAVAILABLE.includes(response.status)) throwUnavailable(response.status);
  // The node displays something for which it cannot build a proof, as after an edit of its store.
  throw new Error(`${url}: ${response.status}`);
}

/** Returns the state of a mark whose verification threw. Only "unchecked" is not shown as a failure. */
export function classifyError(error) {
  if (error.code === "unsupported-browser") return "unchecked";
  return error instanceof Unavailable || error.code === "node-silent" ? "unavailable" : "invalid";
}

/** Returns whether the proven facts have the claimed values, which are keyed like `state.2`. */
export function matches(facts, claims) {
  const value = (name) => name.split(".").reduce((object, key) => object?.[key], facts);
  return Object.entries(claims).every(
    ([name, expected]) => JSON.stringify(value(name)) === JSON.stringify(expected),
  );
}
