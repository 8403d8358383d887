// Refreshes the element `#live` every `data-every-s` seconds.
//
// Refreshing pauses while the page is hidden, while the element has focus, and while the checkbox
// `#still` is ticked.

const region = document.getElementById("live");
const intervalMs = 1000 * Number(region.dataset.everyS ?? 0);

const pauseCheckbox = () => document.getElementById("still");

/** Returns whether the region must not be replaced now. */
function isPaused() {
  const active = document.activeElement;
  return document.hidden || pauseCheckbox()?.checked || (active !== pauseCheckbox() && region.contains(active));
}

async function refresh() {
  if (isPaused()) return;
  const response = await fetch(location.href).catch(() => null);
  if (!response?.ok || isPaused()) return;
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const fresh = page.getElementById("live");
  if (!fresh) return;
  const hadFocus = document.activeElement === pauseCheckbox();
  region.replaceChildren(...fresh.childNodes);
  if (hadFocus) pauseCheckbox()?.focus();
  for (const animation of document.getAnimations()) animation.startTime = 0; // keeps the dots from jumping
}

if (intervalMs) setInterval(refresh, intervalMs);
