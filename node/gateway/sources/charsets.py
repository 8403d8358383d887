"""Which strings the character sets of PostgreSQL, MariaDB and MySQL can store.

A database rejects a comparison with a string that the column cannot store, so such an operand must
be left out. But leaving out one that it can store would hide rows, and Python's codecs differ from
the databases' tables of the same name. The tests therefore compare each entry below with the
servers, character by character.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Charset:
    """The characters that a column can store.

    Attributes:
        codec: The most similar of Python's codecs.
        excluded: A pattern for characters that only the codec has.
        uncertain: A pattern for characters about which the codec may be wrong.
    """

    codec: str
    excluded: str | None = None
    uncertain: str | None = None

    @property
    def is_unicode(self) -> bool:
        """Whether the database can convert everything that is stored to Unicode."""
        return self.codec == "utf-8"

    def can_store(self, text: str) -> bool | None:
        """Return whether a column can store the string, or None if that is unknown."""
        if self.uncertain and re.search(self.uncertain, text):
            return None
        try:
            text.encode(self.codec)
        except UnicodeEncodeError:
            return False
        return not (self.excluded and re.search(self.excluded, text))


UNICODE = Charset("utf-8")

UNKNOWN = Charset("ascii", uncertain="[^\0-\x7f\u037e\u1fef\u212a]")
"""Any other legacy character set. None has Unicode's duplicates of ASCII, like the Kelvin sign."""

UNDECLARED = Charset("utf-8", uncertain=UNKNOWN.uncertain)
"""The database does not say how text is encoded, so only the node can compare non-ASCII text."""

MYSQL: Mapping[str, Charset] = {
    **dict.fromkeys(["utf8mb4", "utf16", "utf16le", "utf32", "gb18030"], UNICODE),
    **dict.fromkeys(["utf8", "utf8mb3", "ucs2"], Charset("utf-8", excluded="[^\0-\uffff]")),
    **{name: Charset(name) for name in ("ascii", "gb2312", "gbk", "euckr")},
    **{name: Charset(name) for name in ("latin2", "latin5", "cp1250", "cp1251", "cp1257")},
    "latin1": Charset("cp1252", uncertain="[\x81\x8d\x8f\x90\x9d]"),
    "big5": Charset("big5", uncertain="[墻嫺恒碁粧裏銹\u02cd\u2574\uffe3\ufffd]"),
    "swe7": Charset("ascii", uncertain="[^ -?A-Za-z]"),
}
"""The character sets of MariaDB and MySQL, by name."""

POSTGRESQL: Mapping[str, Charset] = {
    "UTF8": UNICODE,
    "SQL_ASCII": UNDECLARED,  # it stores any bytes, and refuses to send those that are not UTF-8
    "EUC_CN": Charset("gb2312"),
    **{f"LATIN{number}": Charset(f"latin{number}") for number in range(1, 11)},
    **{f"WIN{number}": Charset(f"cp{number}") for number in range(1250, 1259)},
}
"""PostgreSQL's server encodings, by name."""
