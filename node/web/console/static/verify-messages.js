// Builds the text of the /verify page. Its messages are in the template `#messages`, already
// translated, as `<p data-message="name">` elements in which `{name}` is a placeholder.

const messages = document.getElementById("messages").content;

// Plain "en" would format lists differently from the server-rendered pages.
const language = document.documentElement.lang.replace(/^en$/, "en-GB");

/** Creates an element from a name with optional classes, such as "p.soft". Strings stay text. */
export function element(selector, ...parts) {
  const [name, ...classes] = selector.split(".");
  const created = document.createElement(name);
  if (classes.length) created.classList.add(...classes);
  for (const part of parts.flat(Infinity)) if (part) created.append(part);
  return created;
}

/** Returns the element of the template that has this `data-` attribute, or null. */
export const findTemplate = (attribute, value) => messages.querySelector(`[data-${attribute}="${CSS.escape(value)}"]`);

/** Returns a copy of a template's content, with text or elements in place of its placeholders. */
export function fill(template, values = {}) {
  const copy = template.cloneNode(true);
  const substitute = (part, i) => (i % 2 ? (values[part]?.cloneNode?.(true) ?? String(values[part])) : part);
  const texts = [copy, ...copy.querySelectorAll("*")].flatMap((each) => [...each.childNodes]).filter((each) => each instanceof Text);
  for (const text of texts) text.replaceWith(...text.data.split(/\{(\w+)\}/).map(substitute));
  return [...copy.childNodes];
}

export const message = (name, values) => fill(findTemplate("message", name), values);
export const plainMessage = (name, values) => element("p", message(name, values)).textContent;

/** Returns the names whose condition holds. */
export const select = (conditions) => Object.keys(conditions).filter((name) => conditions[name]);

/** Joins the messages with these names, and sets their values in bold. */
export function sentences(names, values) {
  const bold = Object.fromEntries(Object.entries(values).map(([name, value]) => [name, element("b", String(value))]));
  return names.flatMap((name, i) => [i ? " " : "", ...message(name, bold)]);
}

export const title = (department) => findTemplate("department", department)?.textContent ?? department;

/** Returns the label of a record kind, purpose or legal basis. */
export const label = (name) => findTemplate("label", name)?.textContent ?? name;

export const list = (parts) => new Intl.ListFormat(language).format(parts);
export const formatNumber = (value) => new Intl.NumberFormat(language).format(value);

const formatOperand = (value) => (value === null || /^"*null"*$/i.test(value) ? JSON.stringify(value) : value);
export const formatCondition = ([field, operator, values]) => `${field} ${operator} ${values.map(formatOperand).join(", ")}`;

/** Returns a description list of pairs of message name and content. */
export const buildTable = (rows) =>
  element("dl.facts", rows.map(([name, value]) => [element("dt", message(name)), element("dd", value)]));
