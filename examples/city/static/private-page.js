// Takes a page off the screen once its user is no longer signed in, because a tab can stay open
// while the phone changes hands. The cookie `shown_to` is no credential, so scripts may read it.

const cookie = `shown_to=${document.body.dataset.shownTo}`;

function checkUser() {
  const isSameUser = document.cookie.split("; ").includes(cookie);
  document.body.style.visibility = isSameUser && !document.hidden ? "" : "hidden";
  // A page also becomes hidden when it is left, and must not replace the next one.
  if (!isSameUser && !document.hidden) location.replace("/");
}

document.addEventListener("visibilitychange", checkUser);
addEventListener("focus", checkUser);
addEventListener("pageshow", (event) => event.persisted && checkUser());
