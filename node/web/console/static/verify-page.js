// Verifies the proof file that the user selects, and shows the verdict. The file never leaves the browser.

import { verifyAnchored } from "./anchor.js";
import { ring } from "./ring.js";
import { formatTime } from "./times.js";
import { describeProof } from "./verify-facts.js";
import { buildTable, element, fill, findTemplate, list, message, select, sentences, title } from "./verify-messages.js";
import { InvalidProof, Newer, Unconfirmed, decodeText, verify } from "./verify.js";

const FILE_BYTES_MAX = 64 * 1024 * 1024;

const [resultArea, drop, input, attach, attachment] = ["result", "drop", "file", "attach", "attachment"].map((id) =>
  document.getElementById(id),
);

/** Verifies a data subject's access log. The offline page has that verifier bundled. */
async function checkAccessLog(...files) {
  const { verifyAccessLog: verifyLog } = typeof verifyAccessLog === "function" ? { verifyAccessLog } : await import("./access-log.js");
  return verifyLog(...files);
}

/** Describes a verified access log, with a module that no other kind of proof needs to load. */
async function loadAndDescribeLog(result, text) {
  const { describeAccessLog: describe } = typeof describeAccessLog === "function" ? { describeAccessLog } : await import("./verify-log.js");
  return describe(result, text);
}

/** Verifies an evidence bundle, and any content file. */
async function checkBundle(...files) {
  const { verifyBundle: verifyFile } = typeof verifyBundle === "function" ? { verifyBundle } : await import("./bundle.js");
  return verifyFile(...files);
}

const describeBlock = ({ height, time_ms: time }) => sentences(["block"], { height, time: formatTime(time) });

/** Returns the technical details that every kind of proof has. */
function listCertificateDetails(result) {
  const { voters } = result;
  const signers = voters.filter((voter) => voter.signed).map((voter) => title(voter.department));
  return [
    ["who", sentences(["signers"], { signers: list(signers), count: signers.length, all: voters.length })],
    ["when", describeBlock(result)],
    ["anchor", describeBlock(result.anchor)],
    ["ledger", element("code", result.fingerprint)],
  ];
}

async function describeResult(result, text) {
  const view = result.kind === "access-log" ? await loadAndDescribeLog(result, text) : describeProof(result);
  if (!result.is_confirmed) {
    view.verdicts = { mismatch: view.verdicts.mismatch, unconfirmed: true };
    view.body.unshift(buildTable([["reason", message("unanchored")], ["remedy", message("ask-node")]]));
  }
  return { ...view, voters: result.voters, technical: [...view.technical, ...listCertificateDetails(result)] };
}

function describeError(error, isProof) {
  const translation = findTemplate("reason", error.code);
  const reason = translation ? fill(translation, error.values) : Object.assign(element("span", error.message), { lang: "en" });
  const describe = (verdict, remedy, ...more) => ({
    verdicts: { [verdict]: true },
    body: [buildTable([["remedy", message(remedy)], ["reason", reason], ...more])],
  });
  if (error.code === "too-large") return describe("unchecked", "choose-smaller");
  if (error instanceof InvalidProof) return isProof ? describe("refused", "download-again") : describe("not-a-proof", "choose-another");
  if (error instanceof Unconfirmed) return describe("unconfirmed", "ask-node", ["anchor", describeBlock(error.values.anchor)]);
  return describe("unchecked", error instanceof Newer ? "use-newer" : "use-command");
}

/** Replaces the result, and brings its heading into view and focus, where screen readers announce it. */
function show(heading, ...parts) {
  resultArea.replaceChildren(element("div", parts));
  heading.tabIndex = -1;
  heading.focus({ preventScroll: true });
  scrollTo(0, 0);
  heading.scrollIntoView({ block: "nearest" });
}

/**
 * Shows a verdict and what follows it.
 *
 * `verdicts` has a condition for each of the template's verdicts, worst first, and `values` their
 * placeholders. `reasons` and the rows of `technical` are shown on request.
 */
function showVerdict({ verdicts, values, reasons, body, technical, voters }, files) {
  const template = findTemplate("verdict", select(verdicts)[0]);
  const heading = element(`h2.${template.className}`, fill(template, values));
  const disclose = (selector, name, content) => content && element(selector, element("summary", message(name)), content);
  const names = element("p.file", message("file", { name: list(files.map((file) => file.name)) }));
  const seal = template.className === "good" && ring(voters);
  const verdict = element(`div.verdict.${template.className}`, seal, heading, names, disclose("details", "meaning", reasons));
  show(heading, verdict, body, disclose("details.about", "technical", technical && buildTable(technical)));
}

let proofFile = null;

async function check(file, content) {
  [proofFile, attach.hidden] = [file, true];
  const progress = element("progress");
  const waiting = element("p", element("label", message("checking"), progress));
  show(waiting, waiting);
  // The user can select another file in the meantime, whose verdict must not be overwritten.
  const isSuperseded = () => !progress.isConnected;
  const showProgress = (share) => {
    if (isSuperseded()) throw new Error("another file was selected");
    progress.value = share;
  };
  const verifiers = {
    "access-log": (...files) => checkAccessLog(...files, showProgress),
    bundle: (...files) => checkBundle(...files, content),
  };
  let [text, view, isBundle] = ["", null, false];
  try {
    if (file.size > FILE_BYTES_MAX) throw new InvalidProof("too-large");
    text = decodeText(new Uint8Array(await file.arrayBuffer()));
    const [, kind] = text.match(/"kind": "(access-log|bundle)"/) ?? [];
    view = await describeResult(await verifyAnchored(verifiers[kind] ?? verify, text), text);
    isBundle = kind === "bundle";
  } catch (error) {
    view = describeError(error, text.includes("concordat/proof/"));
  }
  if (isSuperseded()) return;
  attach.hidden = !isBundle;
  showVerdict(view, content ? [file, content] : [file]);
}

/** Calls `use` for each file that is chosen, even if it is the same one again. */
function onFile(field, use) {
  field.addEventListener("change", () => {
    const [file] = field.files;
    field.value = "";
    if (file) use(file);
  });
}

if (globalThis.isSecureContext) {
  drop.hidden = false;
  document.getElementById("insecure")?.remove();
  onFile(input, (file) => check(file));
  onFile(attachment, (file) => check(proofFile, file));
  // The whole page takes files, because a browser leaves it to open one that is dropped beside the form.
  for (const kind of ["dragover", "dragleave", "drop"]) {
    document.addEventListener(kind, (event) => {
      event.preventDefault();
      drop.classList.toggle("over", kind === "dragover");
      const [file] = kind === "drop" ? event.dataTransfer.files : [];
      if (file) attach.contains(event.target) ? check(proofFile, file) : check(file);
    });
  }
}
