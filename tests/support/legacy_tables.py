"""Tables of country names from Babel, in languages that have a legacy encoding."""

from collections.abc import Callable

from babel import Locale

LANGUAGES = {
    "zh": "gb18030",
    "zh_Hant": "cp950",
    "ja": "cp932",
    "ko": "cp949",
    "th": "cp874",
    "de": "cp1252",
    "es": "cp1252",
    "fr": "cp1252",
    "pl": "cp1250",
    "cs": "cp1250",
    "et": "cp1257",
    "lv": "cp1257",
    "tr": "cp1254",
    "ru": "cp1251",
    "el": "cp1253",
    "he": "cp1255",
    "ar": "cp1256",
}
"""The Windows code page of each language."""


def make_table(language: str, rows: int, change: Callable[[str], str] = str) -> str:
    """Return a CSV file with up to `rows` non-ASCII names, each passed through `change`."""
    encoding = LANGUAGES[language]
    names = [
        name
        for name in map(change, Locale.parse(language).territories.values())
        if not name.isascii() and name.encode(encoding, "replace").decode(encoding) == name
    ]
    return "id;name\r\n" + "".join(f"{row};{name}\r\n" for row, name in enumerate(names[:rows]))
