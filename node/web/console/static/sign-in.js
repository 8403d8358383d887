// Adds the fragment of the requested URL, such as #consents, to where a sign-in returns. The server
// never sees it.

for (const link of location.hash ? document.querySelectorAll("a[data-next]") : []) {
  const url = new URL(link.href);
  url.searchParams.set("next", link.dataset.next + location.hash);
  link.search = url.search;
}
