"""Translation and formatting. English is the source language, and `words.json` has the Chinese."""

import json
import os
import time
from datetime import date
from pathlib import Path

LANGUAGES = {"en": "English", "zh-Hans": "简体中文"}

DEFAULT_LANGUAGE = os.environ.get("DEFAULT_LANGUAGE", "")
"""The language of visitors who have not chosen one. If it is empty, their browser decides."""

CHINESE: dict[str, str] = json.loads(
    Path(__file__).with_name("words.json").read_text(encoding="utf-8")
)
"""Chinese translations, keyed by the English text."""


class Translator:
    """Translates into one language. Call it with a message and values for its placeholders."""

    def __init__(self, tag: str) -> None:
        self.tag = tag if tag in LANGUAGES else "en"

    def __call__(self, text: str, /, **values: object) -> str:
        if self.tag != "en":
            text = CHINESE.get(text, text)
        return text.format(**values) if values else text

    def get_translations(self, text: str, /, **values: object) -> dict[str, str]:
        """Return a message in each of the other languages, by tag."""
        return {tag: Translator(tag)(text, **values) for tag in LANGUAGES if tag != self.tag}

    def format_date(self, text: str) -> str:
        """Format an ISO date, for example "2027-05-03" as "3 May 2027"."""
        parsed = date.fromisoformat(text)
        if self.tag != "en":
            return f"{parsed.year}年{parsed.month}月{parsed.day}日"
        return f"{parsed.day} {parsed:%B %Y}"

    def format_time(self, time_ms: int) -> str:
        """Format a Unix timestamp as the local time of day."""
        return time.strftime("%H:%M", time.localtime(time_ms // 1000))

    def format_money(self, yuan: int) -> str:
        """Format an amount with its currency."""
        return self("CN¥{amount:,}", amount=yuan)

    def format_value(self, value: object) -> str:
        """Format a field's value for display."""
        if value is None:
            return self("unknown")
        if isinstance(value, bool):
            return self("yes") if value else self("no")
        if isinstance(value, int):
            return f"{value:,}"
        try:
            return self.format_date(str(value))
        except ValueError:
            return str(value)


def get_today() -> date:
    """Return the date in the city, whose time zone is that of this process (`TZ`)."""
    return date.today()  # noqa: DTZ011


def translate_into_all(text: str) -> dict[str, str]:
    """Return a message in every language, by tag."""
    return {tag: Translator(tag)(text) for tag in LANGUAGES}


def select_language(cookie: str | None, accept_language: str) -> str:
    """Select a language from the cookie, the city's default, or the Accept-Language header."""
    if cookie in LANGUAGES:
        return cookie
    return DEFAULT_LANGUAGE or ("zh-Hans" if accept_language.startswith("zh") else "en")
