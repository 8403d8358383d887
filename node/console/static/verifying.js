// Checks the proof file that a person chooses, and says what it proves. The file never leaves the
// browser.
//
// All sentences stand in the page, in its language, as `<p data-says="name">` in the template
// `words`. `{name}` in them is a place for a value.

import { ring } from "./ring.js";
import { Refused, verify } from "./verify.js";

const FILE_BYTES_MAX = 64 * 1024 * 1024;

const [place, drop, input, { content: words }] = ["result", "drop", "file", "words"].map((id) =>
  document.getElementById(id),
);
// "en" alone would write dates in another way than the other pages do.
const language = document.documentElement.lang.replace(/^en$/, "en-GB");
const trusted = { genesis: null, voters: null };

const element = (name, ...parts) => {
  const made = document.createElement(name);
  made.append(...parts);
  return made;
};
const sentence = (name) => words.querySelector(`[data-says="${name}"]`).textContent;
const title = (department) =>
  words.querySelector(`[data-department="${department}"]`)?.textContent ?? department;
/** Returns the words for a kind of record, a purpose or a legal basis. */
const word = (name) => words.querySelector(`[data-word="${name}"]`)?.textContent ?? name;
const list = (parts) => new Intl.ListFormat(language).format(parts);
const moment = (time) =>
  new Intl.DateTimeFormat(language, { dateStyle: "long", timeStyle: "short" }).format(time);
const day = (time) => new Intl.DateTimeFormat(language, { dateStyle: "long" }).format(time);

/** Puts values into a sentence, in bold. */
const filled = (text, values) =>
  text.split(/\{(\w+)\}/).map((part, at) => (at % 2 ? element("b", String(values[part])) : part));

/** Returns a file's text. A copy of the page has the file in itself, a node has it beside the page. */
async function load(name) {
  const inside = document.getElementById(name);
  if (inside) return inside.textContent;
  const answer = await fetch(`/verify/${name}.json`);
  if (!answer.ok) throw Object.assign(new Error(answer.statusText), { code: "node-silent" });
  return answer.text();
}

/** Checks a person's list of uses. The copy of the page has that script in itself. */
async function checkList(...files) {
  const { verifyUses: found } = typeof verifyUses === "function" ? { verifyUses } : await import("./uses.js");
  return found(...files);
}

/** Returns the names of the sentences for what is proven, and the values in them. */
function claim({ kind, facts, time_ms: time, ...shown }) {
  if (kind === "uses") {
    const silent = shown.offices.filter((office) => !office.is_whole || office.differing.length);
    const count = shown.offices.reduce((sum, office) => sum + office.uses, 0);
    const { unopened, more, is_complete: isComplete } = shown;
    const ends = shown.offices.filter((office) => office.is_whole).map((office) => office.until_ms);
    const until = ends.length && moment(Math.min(...ends));
    const names = list(silent.map((one) => title(one.department)));
    const values = { person: shown.identifiers[0], count, unopened, silent: names, until };
    const uncounted = shown.offices.some((office) => !office.confirmed.length);
    const said = {
      complete: isComplete,
      ends: until && !isComplete,
      silent: silent.length,
      unopened,
      more,
      uncounted: shown.is_whole && uncounted,
    };
    const parts = Object.keys(said).filter((name) => said[name]);
    return [["uses", ...parts.map((name) => `uses-${name}`)], values];
  }
  if (kind === "record") {
    const created = moment(facts.created_ms);
    return [["record"], { by: title(facts.department), kind: word(facts.record_kind), created }];
  }
  if (kind === "receipt") {
    const rows = new Intl.NumberFormat(language).format(facts.rows);
    return [["receipt"], { provider: title(facts.provider), rows }];
  }
  const { request, consumer, status } = facts;
  const ended = status === "approved" && request.valid_until_ms <= time;
  return [
    [`grant-${ended ? "ended" : status}`],
    {
      consumer: title(consumer),
      provider: title(request.provider),
      dataset: request.dataset,
      fields: list(request.fields),
      until: day(request.valid_until_ms - 1),
    },
  ];
}

/** Returns names and values of what else a person wants to know. */
function details({ kind, facts, voters, height, time_ms: time, fingerprint }) {
  const signers = voters.filter((voter) => voter.signed).map((voter) => title(voter.department));
  const of = { signers: list(signers), count: signers.length, all: voters.length };
  const found = [
    ["who", filled(sentence("signers"), of)],
    ["when", filled(sentence("block"), { height, time: moment(time) })],
  ];
  if (kind === "grant") {
    const { description, legal_reference: law, purpose, legal_basis: basis } = facts.request;
    found.push(["why", [description || word(purpose)]], ["law", [law || word(basis)]]);
  }
  if (kind === "uses") return [...found, ["ledger", [element("code", fingerprint)]]];
  const id = facts.exchange_id ?? facts.grant_id ?? facts.record_id;
  const code = element("code", id);
  return [...found, [`${kind}-id`, [code]], ["ledger", [element("code", fingerprint)]]];
}

function table(rows) {
  const made = element("dl");
  made.className = "facts";
  for (const [name, value] of rows) {
    made.append(element("dt", sentence(name)), element("dd", ...value));
  }
  return made;
}

function show(kind, ...parts) {
  const notice = element("div", ...parts);
  notice.className = `notice ${kind}`;
  place.replaceChildren(notice);
}

/** Returns an error's translation, looked up by its code, or else its English message. */
function reason(error) {
  const known = words.querySelector(`[data-reason="${error.code}"]`);
  if (known) return filled(known.textContent, error.values);
  return [Object.assign(element("span", error.message), { lang: "en" })];
}

function refuse(heading, why, remedy) {
  const rows = [["reason", why], ["remedy", [sentence(remedy)]]];
  show("refused", element("h2", sentence(heading)), table(rows));
}

async function check(file) {
  if (!file) return;
  place.replaceChildren(element("p", sentence("checking")));
  try {
    if (file.size > FILE_BYTES_MAX) throw new Refused("too-long");
    trusted.genesis ??= await load("genesis");
    trusted.voters ??= await load("voters");
    const text = await file.text();
    const isList = text.startsWith('{"format":"concordat/uses/');
    const shown = await (isList ? checkList : verify)(text, trusted.genesis, trusted.voters);
    const [names, values] = claim(shown);
    const holds = element("h2", sentence("holds"));
    const says = element("p", ...filled(names.map(sentence).join(" "), values));
    says.className = "proven";
    show("held-up", ring(shown.voters), element("div", holds, says, table(details(shown))));
  } catch (error) {
    if (error instanceof Refused) refuse("refused", reason(error), "take-again");
    else refuse("unchecked", reason(error), "use-command");
  }
}

if (globalThis.isSecureContext) {
  drop.hidden = false;
  document.getElementById("insecure")?.remove();
}
input.addEventListener("change", () => check(input.files[0]));
for (const kind of ["dragover", "dragleave", "drop"]) {
  drop.addEventListener(kind, (event) => {
    event.preventDefault();
    drop.classList.toggle("over", kind === "dragover");
    if (kind === "drop") check(event.dataTransfer.files[0]);
  });
}
