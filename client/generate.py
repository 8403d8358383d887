"""A script that makes `concordat_client/synchronous.py` from `asynchronous.py`.

Run it after each change, so that each call is written once: `python client/generate.py`.
"""

import re
from pathlib import Path

FOLDER = Path(__file__).resolve().parent / "concordat_client"
SOURCE, TARGET = FOLDER / "asynchronous.py", FOLDER / "synchronous.py"

WORDS = {
    r"for programs with asyncio\. `synchronous\.py` is made from this file\.": (
        "for programs without asyncio. `client/generate.py` made this file: change the other."
    ),
    r"from asyncio import Lock, sleep\n": "from threading import Lock\nfrom time import sleep\n",
    r"\basync (?=def|with|for)": "",
    r"\bawait ": "",
    r"\bAsync(?=Client|Generator|Iterator)": "",
    r"\basync(?=contextmanager)": "",
    r"\bAwaitable, ": "",
    r"\bAwaitable\[(\w+)\]": r"\1",
    r"\b__a(?=enter__|exit__)": "__",
    r"\ba(?=close\b|read\b)": "",
}
"""Patterns and their replacements."""


def synchronous(text: str) -> str:
    """Convert the module for programs without asyncio."""
    for pattern, words in WORDS.items():
        text = re.sub(pattern, words, text)
    return text


if __name__ == "__main__":
    TARGET.write_text(synchronous(SOURCE.read_text(encoding="utf-8")), encoding="utf-8")
