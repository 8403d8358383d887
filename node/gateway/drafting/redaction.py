"""The rules for what a published description must not contain, whatever its format."""

import re
from collections.abc import Iterable, Mapping

from node.system.gil import find_in_windows

PLACEHOLDER_HOST = "concordat.invalid"
PLACEHOLDER_URL = f"https://{PLACEHOLDER_HOST}/"
"""Stands where a format requires a URL. It never resolves (RFC 6761 §6.4)."""

CREDENTIALS, EXAMPLES, OMITTED = "credentials", "examples", "omitted operations"

_NO_CURSOR = "".join(
    f"(?<!{word})(?<!{word}[-_ ])"
    for word in ("continuation", "next", "page", "pagination", "sync")
)
_PASSWORD_NAMES = "(?:pass(?:word|wd|phrase)|storepass|pwd|密码|口令)"  # noqa: S105
_CREDENTIAL_NAME = (
    f"(?:{_PASSWORD_NAMES}|(?<!top)secret|(?=token){_NO_CURSOR}token|authorization|密钥"
    "|(?:api|access|secret|private|subscription)[-_ ]?key)"
)
_WORD = r"(?-i:[A-Z]?[a-z]{1,20}|[A-Z]{1,20}) [.,;)*]{0,3} (?![!#-~])"
# Repetitions are bounded, because nodes also examine the files of other members.
_CREDENTIAL = re.compile(
    rf"""(?<=//) (?: [^/\s":]{{1,200}} :(?!\d+[/?]) [^\s"]{{1,200}} | [^/?\s"]{{1,200}} ) @
    | (?P<label> [?&](?:key|sig)= | \b(?:Bearer|Basic)\ (?=[\w.~+/-]{{0,200}}[0-9=])
        | {_PASSWORD_NAMES} [:：]\ ? (?=\w{{1,20}}$)  # a lone word, which starts no sentence
        | {_CREDENTIAL_NAME} (?! \ ?[:：]\ ?+ (?:Bearer\ |Basic\ )?+ {_WORD} )
          ["']?\ ?[:：=>]\ ? (?:\{{[^{{}}]{{0,200}}"default":\ )? ["']? (?:Bearer\ |Basic\ )?+ )
      (?! (?:mandatory|optional|required|string|OAuth2?|RFC\d{{4}})\b | your[-_] )
      (?:(?!["'`&<>{{}}\[\]])[!-~]){{6,}}""",
    re.IGNORECASE | re.MULTILINE | re.VERBOSE,
)
_LABEL = r"""(?: (?:for\ )? (?<![./])examples? (?:\ \w{1,20}){0,2}
    | (?<![./])(?<!\w\ )samples? (?:\ (?:data|patient|person|record|user|value)s?)?
    | sample\ (?:body|call|input|json|message|output|payload|request|response|xml)s? (?:\ \w{1,20})?
    ) ["*]{0,2} [:>] | 示例"""
_MARKER = r"(?:\be\.g\.|(?:for\ )?example|for\ instance|such\ as|例如)"
_EXAMPLE_LABEL = re.compile(_LABEL, re.IGNORECASE | re.VERBOSE)
_EXAMPLE = re.compile(
    rf"""{_LABEL}
    | {_MARKER} ,?\ ?\S{{0,20}} (?<![a-z\d])[a-z]{{0,3}} \d{{5,7}}(?<!000)(?!\d)  # a local number
    | (?<!\w)```(?!\w{{1,40}}```) | \{{\s{{0,80}}" | <[\w:-]{{0,20}}Envelope  # a message""",
    re.IGNORECASE | re.VERBOSE,
)
# The ledger's patterns of resident numbers can change, and the published file must not.
_NUMBER = re.compile(
    r"""(?<!\d) (?:
      (?: (?:19|20)\d\d-[01]\d-[0-3]\d | [0-3]?\d[-.][0-3]?\d[-.](?:19|20)\d\d  # a date
        | (?:19|20)\d\d[01]\d[0-3]\d (?:\d{6})? (?![ +]\d)
        | 1?\d\.(?:0|[1-9]\d?)(?:\.\d{1,20}){1,20} | \d{1,3}(?:\.\d{1,3}){3}  # a version, OID or IP
        | \d{1,3}\.\d{1,20}  # a fraction
        | (?<!\w)\+(?:[-. ()]{0,2}\d){8,15}  # a telephone number
        | [0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}  # a UUID
      ) (?![-.]?\d)
    | (?P<identifier> \d{6}\ ?[-+/A]\ ?\d{3,4}(?!\d) | \d(?:[-.\s]?\d){8,40}+ | \d{8}
        | \b[A-Z]{1,2}\d{6,7}[A-Z(] ) (?![a-f]) )""",
    re.VERBOSE,
)


def find_identifier(text: str) -> re.Match[str] | None:
    """Find a number that may be a person's. Limits such as 10000000 and 2147483647 are not."""
    for match in find_in_windows(_NUMBER, text):
        number = int(re.sub(r"\D", "", match["identifier"] or "0"))
        if all((number + 1) % unit > 1 for unit in (10**5, 2**16)):
            return match
    return None


def _cut_at_identifier(paragraph: str) -> str:
    """Stop at the example, or else the sentence, that has an identifier: it may have a name too."""
    if not (identifier := find_identifier(paragraph)):
        return paragraph
    before = paragraph[: identifier.start()]
    if marker := re.search(_MARKER, before, re.IGNORECASE):
        return before[: marker.start()].rstrip(" \n,(，（")
    ends = re.finditer(r"\w{3}[.!?](?=\s)|。", before)
    return before[: max((each.end() for each in ends), default=0)]


def is_secret(name: str) -> bool:
    """Return whether a parameter, property or element is named like a credential."""
    return re.search(f"{_CREDENTIAL_NAME}$", name, re.IGNORECASE) is not None


class Redactor:
    """Removes credentials, hosts and examples from the strings of one description.

    Attributes:
        findings: The kinds of content that were removed, and that forbid serving the original.
        prose: The results of `redact_prose`.
    """

    def __init__(self, *, is_about_people: bool) -> None:
        self.is_about_people = is_about_people
        self.findings: set[str] = set()
        self.prose: list[str] = []
        self._hosts: set[str] = set()

    def add_host(self, url: str) -> None:
        """Treat the host of a URL as one of the service's own."""
        if match := re.match(r"[^/]*//(?:\S*@)?([\w.-]+)", url):
            self._hosts.add(match[1].lower())

    def note_removed(self, text: str) -> None:
        """Record the findings in something that is left out whole."""
        self.redact_credentials(text)
        labels = find_in_windows(_EXAMPLE_LABEL, text)
        if self.is_about_people and (any(labels) or find_identifier(text)):
            self.findings.add(EXAMPLES)

    def redact_credentials(self, text: str) -> str:
        """Remove the user information of URLs, and values that are labelled as credentials."""
        kept, start = list[str](), 0
        for match in find_in_windows(_CREDENTIAL, text):
            self.findings.add(CREDENTIALS)
            kept += text[start : match.start()], f"{match['label']}…" if match["label"] else ""
            start = match.end()
        return "".join(kept) + text[start:]

    def redact_hosts(self, text: str) -> str:
        """Remove credentials, and replace the service's own hosts."""

        def replace(match: re.Match[str]) -> str:
            # A host without a dot may also be an ordinary word.
            is_host = "." in match[0] or text.endswith("//", 0, match.start())
            return PLACEHOLDER_HOST if is_host and match[0].lower() in self._hosts else match[0]

        text = self.redact_credentials(text)
        return re.sub(r"[\w-]+(?:\.[\w-]+)*", replace, text, flags=re.ASCII)

    def redact_prose(self, text: str) -> str:
        """Remove credentials and hosts. In a service about people, also remove examples."""
        kept = text = self.redact_hosts(text)
        if self.is_about_people:
            example = next(find_in_windows(_EXAMPLE, text), None)
            kept = text[: example.start()].rstrip() if example else text
            kept = "\n\n".join(map(_cut_at_identifier, kept.split("\n\n")))
        if kept != text:
            self.findings.add(EXAMPLES)
        self.prose.append(kept)
        return kept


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
