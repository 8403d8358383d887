// Keeps a dashboard current: fetches the page again and updates the elements with `data-live`.
//
// The user can switch this off with the checkbox `#live`. If the page cannot be fetched, such as
// after the session has ended, `#stale` says so.

const INTERVAL_MS = 10_000;

const checkbox = document.getElementById("live");
let isFetching = false;

async function fetchPage() {
  const response = await fetch(location.href, { signal: AbortSignal.timeout(2 * INTERVAL_MS) });
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

/** Replaces an element's content if it has changed, and keeps the focus on the same link. */
function update(element, fresh) {
  if (element.innerHTML === fresh.innerHTML) return;
  const focusedUrl = element.contains(document.activeElement) && document.activeElement.href;
  element.replaceChildren(...fresh.childNodes);
  [...element.querySelectorAll("a")].find((link) => link.href === focusedUrl)?.focus({ preventScroll: true });
}

async function refresh() {
  if (document.hidden || !checkbox.checked || isFetching) return;
  isFetching = true;
  const page = await fetchPage().catch(() => null);
  isFetching = false;
  const isStale = !page?.getElementById("live");
  document.getElementById("stale").hidden = !isStale;
  if (isStale) return;
  for (const element of document.querySelectorAll("[data-live]")) {
    update(element, page.getElementById(element.id) ?? element);
  }
}

checkbox.closest("label").hidden = false;
setInterval(refresh, INTERVAL_MS);
document.addEventListener("visibilitychange", refresh);
