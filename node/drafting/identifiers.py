"""Recognizes personal identifiers by the names that interfaces give them."""

import re
from collections import Counter
from collections.abc import Sequence

from node.drafting.interfaces import split_words

_KINDS = {
    "bsn": "bsn|burgerservicenummers?",
    "personal_code": "isi?kukood(id)?|ikood|idkood|personalcode|person(al)?idcode|personaskods"
    "|asmenskodas",
    "codice_fiscale": "codic[ei]fiscal[ei]|codfisc(ale)?|fiscalcode|taxcode|cf",
    "aadhaar": "aadhaa?r",
    "ssn": "ssn|socialsecurity",
    "resident_id": ".*身份证(件?号码?)?|.*身份号码|sfzh|sfzhm|gmsfhm|idcard|residentid",
    "national_id": "national(id|identity|identifier|insurance|register)|nid|nin|nino|nric|citizenid"
    "|personal(id|identity|identification|number)|foundationalid|idnumber|pan(no|number)"
    "|personnummer|fodselsnummer|fnr|cpr|hetu|henkilotunnu(s|kset)|kennit(ala|olur)|pesel"
    "|rodnecislo|cnp|egn|oib|jmbg|emso|amka|niss|insz|rijksregisternummer|nir|dni|nie|nif|cpf|curp|cuil|rut"
    "|ahv|steuerid|ppsn|tckn|tckimlik|snils|iin|cnic|nik|emiratesid|mynumber",
}
"""Patterns for consecutive words of a name, joined and in lowercase, by kind of identifier."""

_NUMBER = "(id|no|nr|num|number|nummer|code|list)?s?"
_PATTERNS = {kind: re.compile(f"(?:{names}){_NUMBER}") for kind, names in _KINDS.items()}
_CODES, _KEYS = ("code", "kood", "number"), ("id", "identifier")
_PERSON = re.compile(
    "(person|citizen|resident|individual|patient|subject)s?|people|soggetto|isik|isikud|omanik|omaniku|valdaja"
)
_KEY_SUFFIX = re.compile("(id|identifier|no|nr|number|nummer|code|kood|key|pk)s?$")
_NOT_A_VALUE = re.compile("type|kind|status|date|name|country|hash|masked|valid|verified|has|is")


class IdentifierMatcher:
    """Decides which parameters, members and elements identify persons.

    Args:
        names: Further names of identifiers, which the steward knows.
        accepts_keys: Whether names such as `personId` count. If there is also a national
            identifier, they are usually surrogate keys, with which no person signs in.
    """

    def __init__(self, names: Sequence[str] = (), *, accepts_keys: bool = False) -> None:
        self._generic = _CODES + _KEYS if accepts_keys else _CODES
        given = {name: re.escape("".join(split_words(name))) for name in names}
        self._given = list(names)
        self._patterns = {name: re.compile(text) for name, text in given.items()} | _PATTERNS
        self._found: Counter[str] = Counter()
        self._seen: Counter[str] = Counter()

    @property
    def kind(self) -> str | None:
        """The steward's name for the identifier, or else the kind that has matched most often."""
        return next(iter(self._given or [kind for kind, _ in self._found.most_common(1)]), None)

    def list_candidates(self) -> tuple[str, ...]:
        """Return all names that were tested: first those that look like keys, then by frequency."""
        names = [name for name, _ in self._seen.most_common() if name.isprintable()]
        return tuple(sorted(names, key=lambda name: not _KEY_SUFFIX.search(name.lower())))

    def matches(self, name: str, parent: str = "") -> bool:
        """Return whether a name such as `bsn`, `parentBsn` or `codiceFiscalePadre` is one.

        Args:
            parent: The name of the containing element. A bare `code` counts if that is a person.
        """
        self._seen[name[:100]] += 1
        words = split_words(name[:100])
        if len(words) == 1 and words[0] in self._generic:
            words = [*split_words(parent[:100])[-1:], *words]
        kind = self._find_kind(words)
        if kind is not None:
            self._found[kind] += 1
        return kind is not None

    def _find_kind(self, words: list[str]) -> str | None:
        if words == ["uid"]:  # as part of a longer name, it identifies anything
            return "aadhaar"
        for start in range(len(words)):
            for end in range(start + 1, min(start + 5, len(words)) + 1):
                if any(map(_NOT_A_VALUE.fullmatch, words[:start][-1:] + words[end:])):
                    continue
                phrase = "".join(words[start:end])
                for kind, pattern in self._patterns.items():
                    if pattern.fullmatch(phrase):
                        return kind
        if len(words) > 1 and _PERSON.fullmatch(words[-2]) and words[-1] in self._generic:
            return "person_id"
        return None
