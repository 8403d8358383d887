// Verifies the proof behind each seal on a page, and fills the seal's centre if the proof is valid.
//
// A seal has one or more sources: a proof's URL, and the values from which the page was rendered
// (`node/web/console/seals.py`). Seals are verified one at a time: that of a frame at once, and the
// others as they scroll into view.

import { classifyError, fetchText, load, matches } from "./proofs.js";
import { formatTime } from "./times.js";

const FAILURES = ["invalid", "unavailable"];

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
  const [{ ring }, library, ...files] = await Promise.all([load("./ring.js"), load("./verify.js"), ...trusted]);
  return { ...library, ring, trusted: files };
}

/** Adds the proven bytes and values to the facts of a proof that has been verified. */
async function readFacts(facts, { record, item, state }) {
  const { hex, sha, unbase64, unpack } = await verifier;
  const hash = async (encoded) => hex(await sha(unbase64(encoded)));
  function toJson(value) {
    if (Array.isArray(value)) return value.map(toJson);
    if (typeof value === "bigint") return `${value}`;
    return value instanceof Uint8Array ? hex(value) : value;
  }
  if (!record) return { ...facts, state: toJson(unpack(unbase64(state.value))) };
  const [, header] = unpack(unbase64(record.leaf));
  const ids = unpack(header).flat(Infinity).filter((value) => value instanceof Uint8Array).map(hex);
  return {
    ...facts,
    leaf: await hash(record.leaf),
    item: item && (await hash(item)),
    ids: Object.fromEntries([facts.record_id, ...ids].map((id) => [id, true])),
  };
}

/** Verifies a source's proof and returns its signers. Throws unless it shows what is claimed. */
async function verifySource({ proof, claims }) {
  const { verify, trusted } = await verifier;
  const text = await fetchText(proof);
  const { facts, voters, height, time_ms: time } = await verify(text, ...trusted);
  const proven = await readFacts(facts, JSON.parse(text).statement);
  if (!matches(proven, JSON.parse(claims))) throw new Error(`${proof} does not match the page`);
  return { voters, height, time };
}

async function check(seal) {
  verifier ??= loadVerifier();
  try {
    let certificate;
    for (const source of seal.parentElement.querySelectorAll("[data-proof]")) {
      certificate = await verifySource(source.dataset);
    }
    seal.replaceChildren((await verifier).ring(certificate.voters));
    certificates.set(seal, certificate);
    seal.dataset.state = "valid";
  } catch (error) {
    seal.dataset.state = classifyError(error);
  }
  showResult(seal);
}

function enqueue(seal) {
  queue = queue.then(() => check(seal));
}

const inView = new IntersectionObserver((entries) => {
  for (const { isIntersecting, target } of entries) {
    if (!isIntersecting) continue;
    inView.unobserve(target);
    enqueue(target);
  }
});

/** Shows a seal's result in its open popover and its frame. A failure is also stated beside it. */
function showResult(seal) {
  const state = seal.dataset.state ?? "pending";
  if (openSeal === seal) showPopover(seal);
  for (const text of seal.closest("[data-verification]")?.querySelectorAll("[data-result]") ?? []) {
    text.hidden = text.dataset.result !== state;
  }
  const copy = (id) => document.getElementById(id).content.cloneNode(true);
  if (FAILURES.includes(state)) seal.after(copy("failure-tag"));
  if (state === "invalid" && !document.getElementById("seal-failure")) {
    document.querySelector("main").prepend(copy("failure-notice"));
  }
}

/** Fills the popover with the verification result of a seal. */
function showPopover(seal) {
  openSeal = seal;
  popover.replaceChildren(...defaultContent.map((node) => node.cloneNode(true)));
  if (!seal.dataset.proof) return;
  const state = seal.dataset.state ?? "unchecked";
  for (const name of ["valid", "unchecked", ...FAILURES]) part(name).hidden = name !== state;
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
  part("when").textContent = formatTime(time);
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
    if (seal.closest("[data-verification]")) enqueue(seal);
    else if (seal.dataset.proof) inView.observe(seal);
    showResult(seal);
  }
}

if (popover && globalThis.isSecureContext) watch(document);
