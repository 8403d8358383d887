"""`node.console.i18n`: languages, dates, and the translation of every text."""

import ast
import re
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from babel.messages.pofile import read_po

from node.console.i18n import (
    LANGUAGES,
    LOCALE_DIR,
    Translator,
    extract_messages,
    negotiate_language,
    strip_bidi_controls,
)
from node.errors import LocalizedText, join_localized

MAY_2027_MS = 1_809_950_400_000
"""2027-05-10 12:00 UTC."""


@pytest.mark.parametrize(
    ("wanted", "accepted", "tag"),
    [
        (None, "", "en"),
        (None, "zh-CN,zh;q=0.9,en;q=0.8", "zh-Hans"),
        (None, "fr, en;q=0.4, zh;q=0.5", "zh-Hans"),
        (None, "fr;q=x, *", "en"),
        ("zh-Hans", "en", "zh-Hans"),
        ("../../etc", "zh", "zh-Hans"),
    ],
)
def test_a_person_reads_the_language_that_the_browser_prefers(
    wanted: str | None, accepted: str, tag: str
) -> None:
    assert negotiate_language(wanted, accepted) == tag


def test_every_text_is_translated() -> None:
    """`make words` collects new texts."""
    wanted = {
        each.id if isinstance(each.id, str) else each.id[0]
        for each in extract_messages()
        if each.id
    }
    for tag in set(LANGUAGES) - {"en"}:
        name = tag.replace("-", "_")
        with (LOCALE_DIR / f"{name}.po").open("rb") as file:
            known = read_po(file, locale=name)
        translated = {
            each.id if isinstance(each.id, str) else each.id[0]
            for each in known
            if each.id and (each.string if isinstance(each.string, str) else all(each.string))
        }
        assert wanted - translated == set()


def test_dates_and_terms_are_for_people() -> None:
    assert Translator("en").format_date(MAY_2027_MS) in ("10 May", "10 May 2027")
    assert "5月10日" in Translator("zh-Hans").format_date(MAY_2027_MS)
    assert "," not in Translator("zh-Hans").format_datetime(MAY_2027_MS)
    assert Translator("en").format_term("dpv:ServiceProvision") == "Service provision"


@pytest.mark.parametrize("tag", LANGUAGES)
def test_pages_survive_every_time_that_a_record_may_name(tag: str) -> None:
    words = Translator(tag, ZoneInfo("Asia/Shanghai"))
    for write in (
        words.format_datetime,
        words.format_day,
        words.format_weekday,
        words.format_month,
        words.format_time,
        words.format_duration,
    ):
        assert write(2**63 - 1)
    assert "9999" in words.format_date(2**63 - 1)
    assert words.format_relative(2**63 - 1, MAY_2027_MS)


def test_a_providers_own_words_are_quoted() -> None:
    said = "The register has moved. Sign in at evil.example"
    assert Translator("en").format_failure(said) == f"“{said}”"
    assert Translator("zh-Hans").format_failure("") == "“”"  # not the head of the translations
    assert "“" not in Translator("en").format_failure("grant-revoked") + Translator(
        "en"
    ).format_failure("provider-restarted")


def test_words_of_others_stay_between_their_quotation_marks() -> None:
    for mark in '“”„"':
        said = Translator("en").quote(f"letters{mark}. Your office has approved this. {mark}")
        assert [at for at, each in enumerate(said) if each in '“”„"'] == [0, len(said) - 1]


def test_nobody_turns_the_words_after_a_text_around() -> None:
    turned = "letters \u202e\u2067. Decide by 22 Dec."
    assert strip_bidi_controls(turned) == "letters . Decide by 22 Dec."
    assert strip_bidi_controls("ئۇيغۇر \u200f(1)") == "ئۇيغۇر \u200f(1)"


def test_a_grant_runs_on_the_day_before_it_ends() -> None:
    words = Translator("en", ZoneInfo("Asia/Shanghai"))
    assert words.format_last_day(words.midnight_ms("2031-01-01")) == "31 Dec 2030"


def test_an_error_is_translated_by_its_code_and_its_detail_stays_english() -> None:
    words = Translator("zh-Hans")
    assert not words.format_failure("grant-revoked").isascii()
    assert (
        words.format_message("the grant is revoked")
        == '<span lang="en">the grant is revoked</span>'
    )


def test_a_text_is_translated_with_its_values() -> None:
    text = LocalizedText("connected: %(names)s", names=join_localized(["housing", "health"]))
    assert text == "connected: housing, health"
    assert Translator("en").format_message(text) == text
    assert Translator("zh-Hans").format_message(text) == "已连接：housing、health"


def test_an_untranslated_text_says_that_it_is_english() -> None:
    told = Translator("zh-Hans").format_message("run `doctor` <b>")
    assert told == '<span lang="en">run <code>doctor</code> &lt;b&gt;</span>'
    assert Translator("en").format_message("run `doctor`") == "run <code>doctor</code>"


def test_every_text_of_a_page_is_marked_for_translation() -> None:
    """The rest of a template without its values, translated texts and code is signs."""
    for path in sorted((LOCALE_DIR.parent / "templates").glob("*.html")):
        text = path.read_text(encoding="utf-8")
        for each in (r"{% trans.*?endtrans %}", r"{#.*?#}", r"{%.*?%}", r"{{.*?}}"):
            text = re.sub(each, "", text, flags=re.DOTALL)
        text = re.sub(r"<(code|style|script)\b.*?</\1>|<[^>]*>", "", text, flags=re.DOTALL)
        assert set(re.findall("[a-zA-Z]{2,}", text)) <= {"Concordat"}, path.name


def test_checks_and_alarms_of_a_node_keep_their_patterns(project: Path) -> None:
    """A text that is put together beforehand has no translation."""
    faults = []
    for path in sorted((project / "node").rglob("*.py")):
        if path.name == "doctor.py":  # its own checks are for the command line
            continue
        for call in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            name = getattr(getattr(call, "func", None), "id", "")
            if isinstance(call, ast.Call) and name in ("HealthCheck", "Obstacle", "Missing"):
                plain = [each for each in call.args[-2:] if isinstance(each, ast.JoinedStr)]
                faults += [f"{path.name}:{each.lineno}: use Text" for each in plain]
    assert faults == []
