// Takes a page of My data off the screen once its session has ended, because the device may have
// changed hands. The page can return from the back/forward cache, or have stayed open in a tab.

const { session } = document.querySelector("[data-session]").dataset;

function setVisible(isVisible) {
  document.body.style.visibility = isVisible ? "" : "hidden"; // keeps the scroll position
}

/** Reloads the page with its session's tag, so that it opens again only for the same person. */
function leave() {
  const url = new URL(location.href);
  url.searchParams.set("session", new URL(session, url).searchParams.get("session"));
  history.replaceState(null, "", url);
  location.reload();
}

/** Hides a page that is not in view, so that it cannot show before it has been checked again. */
async function checkSession() {
  if (document.hidden) return setVisible(false);
  const isOpen = (await fetch(session).then((response) => response.json()).catch(() => false)) === true;
  setVisible(isOpen && !document.hidden);
  if (!isOpen) leave();
}

document.addEventListener("visibilitychange", checkSession);
addEventListener("focus", checkSession);
addEventListener("pagehide", () => setVisible(false));
addEventListener("pageshow", (event) => (event.persisted || document.hidden) && checkSession());
