"""The rules for what a published description must not contain, whatever its format."""

import re
from collections.abc import Iterable, Mapping

PLACEHOLDER_HOST = "concordat.invalid"
PLACEHOLDER_URL = f"https://{PLACEHOLDER_HOST}/"
"""Stands where a format requires a URL. It never resolves (RFC 6761 §6.4)."""

CREDENTIALS, EXAMPLES, OMITTED = "credentials", "examples", "omitted operations"

_CREDENTIAL_NAME = (
    "(?:pass(?:word|wd|phrase)|storepass|pwd|secret|token|authorization|密码|口令|密钥"
    "|(?:api|access|secret|private|subscription)[-_ ]?key)"
)
# Repetitions are bounded, because nodes also examine the files of other members.
_CREDENTIAL = re.compile(
    rf"""(?<=//) (?: [^/\s":]{{1,200}} :(?!\d+/) [^\s"]{{1,200}} | [^/\s"]{{1,200}} ) @
    | (?P<label> [?&](?:key|sig)= | \b(?:Bearer|Basic)\ (?=[\w.~+/-]{{0,200}}[0-9=])
        | {_CREDENTIAL_NAME} ["']?\ ?[:：=>]\ ? (?:\{{[^{{}}]{{0,200}}"default":\ )?
          ["']? (?:Bearer\ |Basic\ )?+ )
      (?:(?!["'`&<>{{}}\[\]])[!-~]){{6,}}""",
    re.IGNORECASE | re.VERBOSE,
)
_LABEL = r"""(?:for\ )? (?<![./])(?:example|sample)s? (?:\ \w{1,20}){0,2} ["*]{0,2} [:>] | 示例"""
_EXAMPLE_LABEL = re.compile(_LABEL, re.IGNORECASE | re.VERBOSE)
_EXAMPLE = re.compile(
    _LABEL
    + r"""| (?:\be\.g\.|(?:for\ )?example|such\ as|例如) ,?\ ?\S{0,20}\d{5}  # an identifier
    | ``` | \{\s{0,80}" | <[\w:-]{0,20}Envelope  # a message""",
    re.IGNORECASE | re.VERBOSE,
)


def is_secret(name: str) -> bool:
    """Return whether a parameter, property or element is named like a credential."""
    return re.search(f"{_CREDENTIAL_NAME}$", name, re.IGNORECASE) is not None


class Redactor:
    """Removes credentials, hosts and examples from the strings of one description.

    Attributes:
        findings: The kinds of content that were removed, and that forbid serving the original.
    """

    def __init__(self, *, is_about_people: bool) -> None:
        self.is_about_people = is_about_people
        self.findings: set[str] = set()
        self._hosts: set[str] = set()

    def add_host(self, url: str) -> None:
        """Treat the host of a URL as one of the service's own."""
        if match := re.match(r"[^/]*//(?:\S*@)?([\w.-]+)", url):
            self._hosts.add(match[1].lower())

    def note_removed(self, text: str) -> None:
        """Record the findings in something that is left out whole."""
        self.redact_credentials(text)
        if self.is_about_people and _EXAMPLE_LABEL.search(text):
            self.findings.add(EXAMPLES)

    def redact_credentials(self, text: str) -> str:
        """Remove the user information of URLs, and values that are labelled as credentials."""
        text, count = _CREDENTIAL.subn(lambda m: f"{m['label']}…" if m["label"] else "", text)
        if count:
            self.findings.add(CREDENTIALS)
        return text

    def redact_hosts(self, text: str) -> str:
        """Remove credentials, and replace the service's own hosts."""

        def replace(match: re.Match[str]) -> str:
            # A host without a dot may also be an ordinary word.
            is_host = "." in match[0] or text.endswith("//", 0, match.start())
            return PLACEHOLDER_HOST if is_host and match[0].lower() in self._hosts else match[0]

        text = self.redact_credentials(text)
        return re.sub(r"[\w-]+(?:\.[\w-]+)*", replace, text, flags=re.ASCII)

    def redact_prose(self, text: str) -> str:
        """Remove credentials and hosts. In a service about people, also stop at an example."""
        text = self.redact_hosts(text)
        if self.is_about_people and (example := _EXAMPLE.search(text)):
            self.findings.add(EXAMPLES)
            return text[: example.start()].rstrip()
        return text


def find_private(uses: Mapping[str, set[str]], *, published: str, omitted: str) -> set[str]:
    """Return the definitions that only omitted operations use, and unused ones that need those.

    Other unused definitions stay, because messages can contain them through wildcards.

    Args:
        uses: The definitions that each definition refers to.
        published: The key in `uses` that stands for the published operations.
        omitted: Likewise for the others.
    """
    used_by: dict[str, set[str]] = {}
    for user, used in uses.items():
        for each in used:
            used_by.setdefault(each, set()).add(user)
    needed = _find_reachable(uses, [published])
    return _find_reachable(used_by, _find_reachable(uses, [omitted]) - needed) - needed


def _find_reachable(edges: Mapping[str, set[str]], roots: Iterable[str]) -> set[str]:
    found = frontier = set(roots)
    while frontier := {end for start in frontier for end in edges.get(start, ())} - found:
        found |= frontier
    return found
