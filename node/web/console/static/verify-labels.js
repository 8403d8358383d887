// Names datasets, fields and purposes on the /verify page in the words of My data.

import { label, plainMessage } from "./verify-messages.js";

const LABELLED_GRANTS_MAX = 50; // as in `views/verify.py`
const LABELS_TIMEOUT_MS = 10_000;

/** Keeps a department's words from closing their quotation, like `nest_quotes` in `common/i18n.py`. */
const NESTED_QUOTES = { "“": "‘", "„": "‚", "”": "’", '"': "'" };

export const datasetName = ({ provider, dataset }) => `${provider}/${dataset}`;
export const commas = (parts) => parts.join(plainMessage("comma"));
export const quote = (text) => plainMessage("quoted", { text: text.replace(/[“„”"]/g, (mark) => NESTED_QUOTES[mark]) });
export const formatPurpose = ({ purpose, description }) => label(purpose) + (description && plainMessage("colon") + quote(description));

/** The words for datasets and fields. A file has only their names, which stand in for missing words. */
export class Labels {
  titles = new Map();
  fields = new Map();
  subjectFields = new Map();

  /** Asks the node. Everybody's log has the same grants, so the request says nothing about the person. */
  async load(grantIds) {
    const signal = AbortSignal.timeout(LABELS_TIMEOUT_MS);
    for (let i = 0; i < grantIds.length; i += LABELLED_GRANTS_MAX) {
      const query = grantIds.slice(i, i + LABELLED_GRANTS_MAX).join();
      const response = await fetch(new URL(`../../../verify/labels.json?grants=${query}`, import.meta.url), { signal });
      for (const each of await response.json()) {
        this.titles.set(each.dataset, each.title);
        for (const field of each.fields) this.fields.set(`${each.dataset} ${field.name}`, field);
        this.subjectFields.set(each.dataset, each.fields.filter((field) => field.is_subject).map((field) => field.name));
      }
    }
  }

  dataset(name) {
    return this.titles.get(name) ?? name.split("/")[1].replace(/[-_]/g, " ").replace(/^./, (first) => first.toUpperCase());
  }

  field(entry, name) {
    const words = name.replaceAll("_", " ");
    return this.fields.get(`${datasetName(entry)} ${name}`) ?? { position: Number.MAX_SAFE_INTEGER, meaning: words, label: words };
  }

  /** Returns the meanings of an entry's fields, in the dataset's order. */
  meanings(entry) {
    return entry.fields.map((name) => this.field(entry, name)).sort((a, b) => a.position - b.position).map((each) => each.meaning);
  }
}
