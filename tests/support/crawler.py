"""Follows the links and presses the buttons of a website, like a browser without JavaScript.

The crawler knows no page. It follows a link if the link leads to something new, and presses a
button until the site has accepted it once. A decision uses up its subject, so each option of a form
is tried on the next page that offers it.
"""

import re
import ssl
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http import HTTPStatus

import httpx2
import lxml.html
from lxml.html import HtmlElement

TEXT = "Entered by a test."
"""The input for a text field that has no value of its own."""

ATTEMPTS_MAX = 8
"""How often one user presses the same button."""

RETRIES_MAX = 30
"""How often a request is repeated, a second apart, while the response has `Retry-After`."""

_LANGUAGE = "lang"
"""The language switch adds this query parameter to every URL, without making it a new page."""

_TLS = ssl.create_default_context()
"""Shared, because creating a TLS context is slow."""


@dataclass(frozen=True)
class User:
    """Somebody who visits the site.

    Attributes:
        role: Users with the same role share the work of posting forms.
        urls: The sign-in page and other pages to start from. Only links below them are followed.
        inputs: What to enter in an empty field, by its name. Bytes are a file. For a list or a
            group of checkboxes, any value selects the first option.
    """

    role: str
    urls: tuple[str, ...]
    inputs: Mapping[str, str | bytes]


@dataclass(frozen=True)
class Button:
    """One way to submit a form: a submit button, and possibly an option that the form requires.

    Attributes:
        kind: Equal for buttons that do the same to different subjects.
    """

    kind: str
    name: str
    method: str
    url: httpx2.URL
    fields: tuple[tuple[str, str | bytes], ...]


@dataclass
class Crawler:
    """The combined progress of all users.

    Attributes:
        get_route: Returns the path template that serves a URL.
        names: Words that identify a subject, like an ID, instead of selecting a behaviour.
        excluded_paths: The paths or routes of links that are not followed.
        sampled_routes: Routes with endless pages. One is opened for each last digit of the path.
        tls: Verifies the site's certificate.
        faults: Server errors and broken links.
        reached: The method and route of each request that succeeded.
        accepted: The kinds of button that have worked.
        refused: The last error of each kind of button that was seen but has not worked yet.
        link_traits: The paths and query parameters of the links that any user has followed.
        next_steps: The kinds of button that appear after pressing each kind.
    """

    get_route: Callable[[httpx2.URL], str]
    names: Collection[str]
    excluded_paths: Collection[str] = ()
    sampled_routes: Collection[str] = ()
    tls: ssl.SSLContext = _TLS
    faults: list[str] = field(default_factory=list)
    reached: set[tuple[str, str]] = field(default_factory=set)
    accepted: set[str] = field(default_factory=set)
    refused: dict[str, str] = field(default_factory=dict)
    link_traits: set[str] = field(default_factory=set)
    next_steps: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))

    def visit(self, user: User) -> None:
        """Sign in, explore all that the user can reach, and sign out."""
        headers = {"Sec-Fetch-Site": "same-origin"}
        with httpx2.Client(
            headers=headers, follow_redirects=True, trust_env=False, timeout=60, verify=self.tls
        ) as client:
            _Visit(self, user, client).run()

    def mask_names(self, path: str) -> str:
        """Replace each of the `names` in a path with an asterisk."""
        return "/".join("*" if each in self.names else each for each in path.split("/"))

    def is_keyword(self, value: str) -> bool:
        """Return whether a value selects a behaviour, as in `decision=refuse` or `period=week`."""
        return re.fullmatch("[a-z][a-zA-Z-]{1,19}", value) is not None and value not in self.names


class _Visit:
    def __init__(self, crawler: Crawler, user: User, client: httpx2.Client) -> None:
        self._crawler, self._user, self._client = crawler, user, client
        self._links: deque[httpx2.URL] = deque()
        self._link_traits: set[str] = set()
        self._attempts: Counter[str] = Counter()
        self._sign_outs: dict[str, Button] = {}
        self._in_progress: list[str] = []

    def run(self) -> None:
        first = self._request("GET", httpx2.URL(self._user.urls[0]))
        [sign_in] = (each for each in self._find_buttons(first) if each.method == "POST")
        self._record(sign_in, self._submit(sign_in))
        self._links.extend(map(httpx2.URL, self._user.urls))
        while self._links:
            url = self._links.popleft()
            page = self._request("GET", url)
            if _is_refused(page):
                self._crawler.faults.append(f"{self._user.role}: link {url}: {_describe(page)}")
            else:
                self._explore(page)
        for button in reversed(self._sign_outs.values()):
            self._record(button, self._submit(button))

    def _explore(self, page: httpx2.Response) -> None:
        """Queue a page's new links, and press its buttons."""
        for element in _parse(page).iterfind(".//a[@href]"):
            url = page.url.join(element.get("href", "").partition("#")[0])
            if self._is_new(url):
                self._links.append(url)
        buttons = {button.kind: button for button in self._find_buttons(page)}
        for kind in buttons.keys() - self._crawler.accepted:
            self._crawler.refused.setdefault(kind, "not pressed")
        for kind in list(buttons):
            button = buttons.get(kind)
            if button is None:  # an earlier button has removed it
                continue
            if button.url.path.endswith("/sign-out"):
                self._sign_outs[kind] = button
            elif self._is_wanted(kind) and self._press(button, buttons) and button.method == "POST":
                reloaded = self._find_buttons(self._request("GET", page.url))
                buttons = {each.kind: each for each in reloaded}

    def _is_new(self, url: httpx2.URL) -> bool:
        """Return whether a link has a trait that no link followed so far had."""
        if not str(url).startswith(self._user.urls):
            return False
        crawler, route = self._crawler, self._crawler.get_route(url)
        if url.path in crawler.excluded_paths or route in crawler.excluded_paths:
            return False
        # What a user may do with a record depends on who she is, so each user opens each record.
        own = {route, url.path} if _mask_ids(url.path) != url.path else {route}
        path = crawler.mask_names(url.path)
        if route in crawler.sampled_routes:
            own, path = {route}, route + path[-1]
        parameters = sorted(set(url.params) - {_LANGUAGE})
        shared = {path, f"{route}?{parameters}"} | {
            f"{route}?{name}={value if crawler.is_keyword(value) else ''}"
            for name, value in url.params.multi_items()
        }
        is_new = not (own <= self._link_traits and shared <= crawler.link_traits)
        self._link_traits |= own
        crawler.link_traits |= shared
        return is_new

    def _is_wanted(self, kind: str) -> bool:
        """Return whether a button, or a later step that only it leads to, has yet to work."""
        if kind in self._in_progress or self._attempts[kind] >= ATTEMPTS_MAX:
            return False
        return not {kind, *self._crawler.next_steps[kind]} <= self._crawler.accepted

    def _press(self, button: Button, siblings: Collection[str]) -> bool:
        """Submit a form, confirm it if asked, and explore the result. Return whether it worked."""
        self._attempts[button.kind] += 1
        page = self._confirm(self._submit(button))
        self._record(button, page)
        if page.is_success:
            if page.url.path == button.url.path or _mask_ids(page.url.path) != page.url.path:
                self._crawler.next_steps[button.kind] |= {
                    each.kind for each in self._find_buttons(page) if each.kind not in siblings
                }
            self._in_progress.append(button.kind)
            self._explore(page)
            self._in_progress.pop()
        return page.is_success

    def _confirm(self, page: httpx2.Response) -> httpx2.Response:
        """On a confirmation page, first go back and then confirm. Return other pages unchanged."""
        buttons = {each.name: each for each in self._find_buttons(page)}
        if "revise" in buttons and (form := self._submit(buttons["revise"])).is_error:
            return form
        if "confirmed" not in buttons:
            return page
        result = self._submit(buttons["confirmed"])
        if result.is_success:  # a consent is confirmed at a route of its own
            self._crawler.reached.add(("POST", self._crawler.get_route(buttons["confirmed"].url)))
        return result

    def _record(self, button: Button, page: httpx2.Response) -> None:
        crawler = self._crawler
        # Signing out leads to the sign-in form, whose status is 401.
        is_signed_out = page.status_code == 401 and button.url.path.endswith("/sign-out")
        if page.is_success or is_signed_out:
            crawler.reached.add((button.method, crawler.get_route(button.url)))
            crawler.accepted.add(button.kind)
            crawler.refused.pop(button.kind, None)
        elif button.kind not in crawler.accepted:
            crawler.refused[button.kind] = _describe(page)

    def _submit(self, button: Button) -> httpx2.Response:
        data: dict[str, list[str]] = defaultdict(list)
        files = {}
        for name, value in button.fields:
            if isinstance(value, bytes):
                files[name] = value
            else:
                data[name].append(value)
        if button.method == "GET":
            return self._request("GET", button.url.copy_with(params=data))
        return self._request("POST", button.url, data, files)

    def _request(
        self,
        method: str,
        url: httpx2.URL,
        data: Mapping[str, list[str]] | None = None,
        files: Mapping[str, bytes] | None = None,
    ) -> httpx2.Response:
        """Send a request, and follow redirects and pages that forward at once."""
        for _ in range(RETRIES_MAX):
            page = self._client.request(method, url, data=data, files=files)
            if "Retry-After" not in page.headers:
                break
            time.sleep(1)
        if page.is_server_error:
            self._crawler.faults.append(f"{self._user.role}: {method} {url}: {_describe(page)}")
        elif not _is_refused(page):
            urls = (each.url for each in (*page.history, page) if each.request.method == "GET")
            self._crawler.reached |= {("GET", self._crawler.get_route(each)) for each in urls}
        for meta in _parse(page).iterfind(".//meta[@http-equiv='refresh']"):
            if target := meta.get("content", "").partition("0; url=")[2]:
                return self._request("GET", page.url.join(target))
        return page

    def _find_buttons(self, page: httpx2.Response) -> Iterator[Button]:
        for form in _parse(page).iter("form"):
            fields = tuple(_fill(form, {**page.url.params, **self._user.inputs}))
            for number, element in enumerate(form.iter("button")):
                if element.get("type", "submit") != "submit" or "disabled" in element.attrib:
                    continue
                url = page.url.join(element.get("formaction") or form.get("action", ""))
                method = (element.get("formmethod") or form.get("method", "get")).upper()
                name = element.get("name", "")
                pressed = [_get_pair(element)] if name else []
                for option in _list_options(form, answered=dict(fields)):
                    words = ["=".join(pair) for pair in (*option, *pressed)]
                    target = self._describe_target(form, method, url)
                    kind = " ".join([target, *words] if name else [target, f"#{number}", *words])
                    yield Button(kind, name, method, url, (*fields, *option, *pressed))

    def _describe_target(self, form: HtmlElement, method: str, url: httpx2.URL) -> str:
        """Describe what a form does, without saying to which subject."""
        crawler, role = self._crawler, self._user.role
        if method == "GET":
            names = sorted(map(str, form.xpath(".//*[not(@type='hidden')]/@name")))
            return f"GET {crawler.get_route(url)} {names}"
        hidden = map(_get_pair, form.iterfind(".//input[@type='hidden']"))
        keywords = sorted(f"{name}={value}" for name, value in hidden if crawler.is_keyword(value))
        return " ".join([f"{role}: POST {_mask_ids(crawler.mask_names(url.path))}", *keywords])


def _fill(
    form: HtmlElement, inputs: Mapping[str, str | bytes]
) -> Iterator[tuple[str, str | bytes]]:
    """Yield a form's fields with their default values, and with input where they have none."""
    # The comment on a decision is named after its option, and is required only with that option.
    options = {each.get("value") for each in form.iterfind(".//input[@type='radio']")}
    ticked = {each.get("name") for each in form.iterfind(".//input[@checked]")}
    for element in form.iter("input", "textarea", "select"):
        name, kind = element.get("name"), element.get("type", element.tag)
        if name is None or "disabled" in element.attrib:
            continue
        is_required = "required" in element.attrib
        if kind in ("checkbox", "radio"):
            is_wanted = is_required or name in inputs
            if kind == "radio":
                is_wanted = inputs.get(name) == element.get("value")
            if "checked" in element.attrib or (is_wanted and name not in ticked):
                ticked.add(name)
                yield _get_pair(element)
        elif kind == "select":
            entries = element.findall(".//option[@selected]") or element.findall(".//option")
            values = [each.get("value", each.text or "") for each in entries]
            if is_required or name in inputs:
                values = [value for value in values if value]
            yield name, next(iter(values), "")
        elif kind == "date" and not element.get("value"):
            yield name, inputs.get(name, str(datetime.now(UTC).date())) if is_required else ""
        elif kind == "hidden":
            yield name, element.get("value", "")
        else:
            value = element.text if kind == "textarea" else element.get("value")
            yield name, value or inputs.get(name, TEXT if is_required or name in options else "")


def _list_options(form: HtmlElement, answered: Collection[str]) -> list[list[tuple[str, str]]]:
    """Return the ways to select the remaining radio buttons, varying one group at a time."""
    radios = [_get_pair(each) for each in form.iterfind(".//input[@type='radio']")]
    radios = [(name, value) for name, value in radios if name not in answered]
    first = dict(reversed(radios))
    return [list((first | {name: value}).items()) for name, value in radios] or [[]]


def _get_pair(element: HtmlElement) -> tuple[str, str]:
    return element.get("name", ""), element.get("value", "on")


def _mask_ids(path: str) -> str:
    return re.sub(r"[^/]*\d[^/]*|[A-Z]-[A-F]+", "*", path)


def _parse(page: httpx2.Response) -> HtmlElement:
    is_html = page.headers.get("Content-Type", "").startswith("text/html")
    return lxml.html.document_fromstring(page.text if is_html else "<html></html>")


def _is_refused(page: httpx2.Response) -> bool:
    """Return whether a response is a client error other than an invitation to sign in."""
    return page.is_client_error and page.status_code != HTTPStatus.UNAUTHORIZED


def _describe(page: httpx2.Response) -> str:
    """Return a response's status, and its error message or else the start of its text."""
    document = _parse(page)
    parts = document.findall(".//*[@role='alert']") or document.findall(".//main")
    text = " ".join(word for part in parts for word in part.text_content().split())
    return f"{page.status_code} {text[:200]}"
