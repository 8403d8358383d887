// Takes a page of My data off the screen once its session has ended, because the device may have
// changed hands. The page can return from the back/forward cache, or have stayed open in a tab.

const { session, home } = document.querySelector("[data-session]").dataset;

function setVisible(isVisible) {
  document.body.style.visibility = isVisible ? "" : "hidden"; // keeps the scroll position
}

/** Hides a page that is not in view, so that it cannot show before it has been checked again. */
async function checkSession() {
  if (document.hidden) return setVisible(false);
  const isOpen = (await fetch(session).then((response) => response.json()).catch(() => false)) === true;
  setVisible(isOpen && !document.hidden);
  if (!isOpen) location.replace(home);
}

document.addEventListener("visibilitychange", checkSession);
addEventListener("focus", checkSession);
addEventListener("pagehide", () => setVisible(false));
addEventListener("pageshow", (event) => (event.persisted || document.hidden) && checkSession());
