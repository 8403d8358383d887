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
    "(person|citizen|resident|individual|patient)s?|people|soggetto|isik|isikud|omanik|omaniku|valdaja"
)
_KEY_SUFFIX = re.compile("(id|identifier|no|nr|number|nummer|code|kood|key|pk)s?$")
_NOT_A_VALUE = re.compile("type|kind|status|date|name|country|hash|masked|valid|verified|has|is")
_EQUALITY_SUFFIX = re.compile(r"(__|[.:\[])(in|eq|equals|i?exact)\]?$|\[\]$")
_GENERAL = re.compile(
    "(code|id|identifier|item|key|kood|name|no|nr|number|nummer|pk|u?uid|value)s?"
)


def is_general(name: str) -> bool:
    """Return whether a name may identify a person in one message, and anything else in the next."""
    return _GENERAL.fullmatch(name.lower().strip("_")) is not None


def matches_given(given: str, name: str, parent: str) -> bool:
    """Return whether a name in an interface is one that the steward gave.

    `card` also matches `spouseCard` and `card__in`, but a general name such as `code` does not
    match `postalCode`. `owner.code` also matches `code` if its parent is `owner` or `owners`.
    """
    if name == given:
        return True
    name = _EQUALITY_SUFFIX.sub("", name)
    if is_general(given):
        return name.lower() == given.lower()
    *containers, member = map(_fold, given.split("."))
    if containers and _fold(name) == member:
        return _fold(parent).removesuffix("s") == containers[-1].removesuffix("s")
    words, folded = split_words(name), _fold(given)
    return any(
        "".join(words[start:]) in (folded, f"{folded}s")
        for start in range(min(len(words), 20))
        if not (start and _NOT_A_VALUE.fullmatch(words[start - 1]))
    )


class IdentifierMatcher:
    """Decides which parameters, members and elements identify persons.

    Args:
        names: Further names of identifiers, which the steward knows. See `matches_given`.
        accepts_keys: Whether names such as `personId` count. If there is also a national
            identifier, they are usually surrogate keys, with which no person signs in.
    """

    def __init__(self, names: Sequence[str] = (), *, accepts_keys: bool = False) -> None:
        self._generic = _CODES + _KEYS if accepts_keys else _CODES
        self._given = list(names)
        self._kinds: dict[tuple[str, str], list[str]] = {}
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
            parent: The name of the containing element, or the preceding segment of a path.
        """
        self._seen[name[:100]] += 1
        key = name, parent if self._given else ""
        if key not in self._kinds:
            kinds = [given for given in self._given if matches_given(given, name, parent)]
            known = self._find_kind(split_words(name[:100]))
            self._kinds[key] = kinds or ([known] if known else [])
        self._found.update(self._kinds[key])
        return bool(self._kinds[key])

    def matches_description(self, text: str) -> bool:
        """Return whether a description is only a well-known name, such as "Aadhaar number"."""
        folded = _fold(text[:100]).removeprefix("idnumber")  # "ID number" describes any key.
        kinds = [kind for kind, pattern in _PATTERNS.items() if pattern.fullmatch(folded)]
        self._found.update(kinds)
        return bool(kinds)

    def has_matched(self, given: str) -> bool:
        """Return whether one of the steward's names has matched anything."""
        return given in self._found

    def _find_kind(self, words: list[str]) -> str | None:
        for start in range(len(words)):
            for end in range(start + 1, min(start + 5, len(words)) + 1):
                if any(map(_NOT_A_VALUE.fullmatch, words[:start][-1:] + words[end:])):
                    continue
                phrase = "".join(words[start:end])
                for kind, pattern in _PATTERNS.items():
                    if pattern.fullmatch(phrase):
                        return kind
        if len(words) > 1 and _PERSON.fullmatch(words[-2]) and words[-1] in self._generic:
            return "person_id"
        return None


def _fold(name: str) -> str:
    return "".join(split_words(name))
