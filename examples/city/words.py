"""The app's languages. English is the source text; `words.json` has the Chinese one."""

import json
import time
from datetime import date
from pathlib import Path

LANGUAGES = {"en": "English", "zh-Hans": "简体中文"}

CHINESE: dict[str, str] = json.loads(
    Path(__file__).with_name("words.json").read_text(encoding="utf-8")
)
"""The Chinese text for each English one."""


class Words:
    """One language. Called with a text, it translates it and puts values in place of `{name}`."""

    def __init__(self, tag: str) -> None:
        self.tag = tag if tag in LANGUAGES else "en"

    def __call__(self, text: str, /, **values: object) -> str:
        if self.tag != "en":
            text = CHINESE.get(text, text)
        return text.format(**values) if values else text

    def day(self, text: str) -> str:
        """Write a date, as 3 May 2027. text: as 2027-05-03."""
        moment = date.fromisoformat(text)
        if self.tag != "en":
            return f"{moment.year}年{moment.month}月{moment.day}日"
        return f"{moment.day} {moment:%B %Y}"

    def clock(self, time_ms: int) -> str:
        """Write the local time of the day. time_ms: Unix time."""
        return time.strftime("%H:%M", time.localtime(time_ms // 1000))

    def value(self, value: object) -> str:
        """Write what a department knows, as people read it."""
        if value is None:
            return self("not known")
        if isinstance(value, bool):
            return self("yes") if value else self("no")
        if isinstance(value, int):
            return f"{value:,}"
        try:
            return self.day(str(value))
        except ValueError:
            return str(value)


def chosen(cookie: str | None, accepted: str) -> str:
    """Return the language of a visitor. accepted: the header Accept-Language."""
    return cookie if cookie in LANGUAGES else "zh-Hans" if accepted.startswith("zh") else "en"
