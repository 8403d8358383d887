// Verifies the proof behind each seal on a page, and fills the seal's centre if the proof is valid.
//
// A seal carries its proof's URL and the values that the page displays. Seals are verified one at a
// time as they scroll into view. A valid result is cached for ten minutes.

const CACHE_MS = 600_000;

const popover = document.getElementById("certificate");
const part = (name) => popover.querySelector(`[data-part="${name}"]`);
const certificates = new WeakMap();
const defaultContent = [...(popover?.childNodes ?? [])]; // server-rendered signers of the latest block
let openSeal = null;
let verifier = null;
let queue = Promise.resolve();

/** Lazily loads the verifier and the trust anchors, which pages without seals do not need. */
async function loadVerifier() {
  const base = new URL("../../../verify/", import.meta.url); // the node may be under a sub-path
  const trusted = ["genesis", "voters"].map((name) => fetchText(new URL(`${name}.json`, base)));
  const [{ ring }, { InvalidProof, verify }] = [await import("./ring.js"), await import("./verify.js")];
  return { ring, InvalidProof, verify, trusted: await Promise.all(trusted) };
}

async function fetchText(url) {
  const response = await fetch(url);
  if (!response.ok) throw new Error(`${url}: ${response.status}`);
  return response.text();
}

/** Returns whether the proven facts match the displayed values, keyed like `request.fields`. */
function matches(facts, claims) {
  const value = (name) => name.split(".").reduce((object, key) => object?.[key], facts);
  return Object.entries(claims).every(
    ([name, expected]) => JSON.stringify(value(name)) === JSON.stringify(expected),
  );
}

/** Verifies a proof, and returns its signers and whether it matches the displayed values. */
async function verifyProof({ proof, claims }) {
  const key = `${proof} ${claims}`;
  const cached = JSON.parse(sessionStorage.getItem(key));
  if (cached && Date.now() - cached.at < CACHE_MS) return cached;
  const { verify, trusted } = await verifier;
  const { facts, voters, height, time_ms: time } = await verify(await fetchText(proof), ...trusted);
  const isValid = matches(facts, JSON.parse(claims));
  const checked = { at: Date.now(), isValid, voters, height, time };
  if (checked.isValid) sessionStorage.setItem(key, JSON.stringify(checked));
  return checked;
}

async function check(seal) {
  verifier ??= loadVerifier();
  try {
    const checked = await verifyProof(seal.dataset);
    seal.dataset.state = checked.isValid ? "valid" : "invalid";
    if (!checked.isValid) return;
    seal.replaceChildren((await verifier).ring(checked.voters));
    certificates.set(seal, checked);
  } catch (error) {
    const { InvalidProof } = await verifier.catch(() => ({}));
    seal.dataset.state = InvalidProof && error instanceof InvalidProof ? "invalid" : "unchecked";
  }
}

const inView = new IntersectionObserver((entries) => {
  for (const { isIntersecting, target } of entries) {
    if (!isIntersecting) continue;
    inView.unobserve(target);
    queue = queue.then(() => check(target)).then(() => showResult(target));
  }
});

/** Shows a seal's result in its open popover, and in the section around it, if that asks for it. */
function showResult(seal) {
  if (openSeal === seal) showPopover(seal);
  for (const text of seal.closest("[data-verification]")?.querySelectorAll("[data-result]") ?? []) {
    text.hidden = text.dataset.result !== (seal.dataset.state ?? "pending");
  }
}

/** Fills the popover with the verification result of a seal. */
function showPopover(seal) {
  openSeal = seal;
  popover.replaceChildren(...defaultContent.map((node) => node.cloneNode(true)));
  if (!seal.dataset.proof) return;
  const state = seal.dataset.state ?? "unchecked";
  for (const name of ["valid", "invalid", "unchecked"]) part(name).hidden = name !== state;
  part("download").href = seal.dataset.proof;
  part("download").hidden = false;
  const certificate = certificates.get(seal);
  if (certificate) showSigners(certificate, seal.firstElementChild.cloneNode(true));
}

/** Shows who signed a certificate, and when. */
function showSigners({ voters, height, time }, ringSvg) {
  const language = document.documentElement.lang;
  const signed = voters.filter((voter) => voter.signed).map((voter) => voter.department);
  const values = { signed: signed.length, all: voters.length, block: height.toLocaleString(language) };
  const title = popover.querySelector("h2");
  title.textContent = title.dataset.message.replace(/\{(\w+)\}/g, (_, key) => values[key]);
  part("ring").replaceChildren(ringSvg);
  const minutes = Math.round((time - Date.now()) / 60_000);
  part("when").textContent = new Intl.RelativeTimeFormat(language, { numeric: "auto" }).format(minutes, "minute");
  for (const entry of popover.querySelectorAll("[data-department]")) {
    const [yes, no] = entry.querySelectorAll("span");
    yes.hidden = !signed.includes(entry.dataset.department);
    no.hidden = !yes.hidden;
  }
}

/** Starts observing the seals within a document or element. */
export function watch(root) {
  for (const seal of root.querySelectorAll("button.seal")) {
    seal.addEventListener("click", () => showPopover(seal));
    if (seal.dataset.proof) inView.observe(seal);
    showResult(seal);
  }
}

if (popover && globalThis.isSecureContext) watch(document);
