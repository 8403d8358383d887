"""Generates `concordat_client/synchronous.py` from `asynchronous.py`.

Run `python client/generate.py` after every change to the asyncio client.
"""

import re
from pathlib import Path

PACKAGE_DIR = Path(__file__).resolve().parent / "concordat_client"
SOURCE, TARGET = PACKAGE_DIR / "asynchronous.py", PACKAGE_DIR / "synchronous.py"

SUBSTITUTIONS = {
    r"The asyncio client\. `synchronous\.py` is generated from this file\.": (
        "The blocking client. Do not edit: `client/generate.py` generates this file."
    ),
    r"from asyncio import Lock, sleep, to_thread\n": (
        "from threading import Lock\nfrom time import sleep\n"
    ),
    r"\bto_thread\(([\w.]+)\)": r"\1()",
    r"\basync (?=def|with|for)": "",
    r"\bawait ": "",
    r"\bAsync(?=Client|Generator|Iterator)": "",
    r"\basync(?=contextmanager)": "",
    r"\bAwaitable, ": "",
    r"\bAwaitable\[(\w+)\]": r"\1",
    r"\b__a(?=enter__|exit__)": "__",
    r"\ba(?=close\b|read\b|iter_bytes\b)": "",
}
"""Regular expressions and their replacements."""


def to_synchronous(text: str) -> str:
    """Convert the source of the asyncio client to that of the blocking client."""
    for pattern, replacement in SUBSTITUTIONS.items():
        text = re.sub(pattern, replacement, text)
    return text


if __name__ == "__main__":
    TARGET.write_text(to_synchronous(SOURCE.read_text(encoding="utf-8")), encoding="utf-8")
