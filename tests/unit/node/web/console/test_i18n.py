"""`i18n`: language negotiation, formatting and translation coverage."""

import ast
import re
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from babel.messages.pofile import read_po

from common.i18n import LOCALE_DIR
from node.errors import LocalizedText, join_localized
from node.web.console.i18n import LANGUAGES, Translator, negotiate_language
from node.web.console.message_extraction import extract_messages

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
def test_language_negotiation(wanted: str | None, accepted: str, tag: str) -> None:
    assert negotiate_language(wanted, accepted) == tag


def test_every_message_is_translated() -> None:
    """Run `make messages` to extract new messages."""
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


def test_chinese_addresses_officials_as_their_own_department() -> None:
    """The console belongs to the reader's department, and 贵部门 addresses another one."""
    assert "贵部门" not in (LOCALE_DIR / "zh_Hans.po").read_text(encoding="utf-8")


def test_dates_and_terms_are_localized() -> None:
    assert Translator("en").format_date(MAY_2027_MS) == "10 May 2027"
    assert "5月10日" in Translator("zh-Hans").format_date(MAY_2027_MS)
    assert "," not in Translator("zh-Hans").format_datetime(MAY_2027_MS)
    assert Translator("en").format_term("dpv:ServiceProvision") == "Service provision"


@pytest.mark.parametrize(
    ("tag", "zone", "text"),
    [
        ("en", "UTC", "10 May 2027, 12:00:00 UTC"),
        ("en", "America/St_Johns", "10 May 2027, 09:30:00 UTC-02:30"),
        ("zh-Hans", "Asia/Shanghai", "2027年5月10日 20:00:00 UTC+08:00"),
    ],
)
def test_time_has_year_seconds_and_zone(tag: str, zone: str, text: str) -> None:
    assert Translator(tag, ZoneInfo(zone)).format_datetime(MAY_2027_MS) == text


@pytest.mark.parametrize("tag", LANGUAGES)
def test_formatters_accept_largest_timestamp(tag: str) -> None:
    translator = Translator(tag, ZoneInfo("Asia/Shanghai"))
    for write in (
        translator.format_datetime,
        translator.format_day,
        translator.format_weekday,
        translator.format_month,
        translator.format_time,
        translator.format_duration,
    ):
        assert write(2**63 - 1)
    assert "9999" in translator.format_date(2**63 - 1)
    assert translator.format_relative(2**63 - 1, MAY_2027_MS)


def test_free_text_from_provider_is_quoted() -> None:
    quoted = "The register has moved. Sign in at evil.example"
    assert Translator("en").format_failure(quoted) == f"“{quoted}”"
    assert Translator("zh-Hans").format_failure("") == "“”"  # not the header of the .po file
    assert "“" not in Translator("en").format_failure("grant-revoked") + Translator(
        "en"
    ).format_failure("provider-restarted")


def test_quoted_text_cannot_close_its_quotation_marks() -> None:
    for mark in '“”„"':
        quoted = Translator("en").quote(f"letters{mark}. Your office has approved this. {mark}")
        assert [at for at, each in enumerate(quoted) if each in '“”„"'] == [0, len(quoted) - 1]


def test_last_day_is_day_before_expiry() -> None:
    translator = Translator("en", ZoneInfo("Asia/Shanghai"))
    assert translator.format_last_day(translator.midnight_ms("2031-01-01")) == "31 Dec 2030"


def test_error_code_is_translated_and_detail_stays_english() -> None:
    translator = Translator("zh-Hans")
    assert not translator.format_failure("grant-revoked").isascii()
    assert (
        translator.format_message("the grant is revoked")
        == '<span lang="en">the grant is revoked</span>'
    )


def test_message_is_translated_with_its_arguments() -> None:
    text = LocalizedText("connected: %(names)s", names=join_localized(["housing", "health"]))
    assert text == "connected: housing, health"
    assert Translator("en").format_message(text) == text
    assert Translator("zh-Hans").format_message(text) == "已连接：housing、health"


def test_untranslated_message_is_marked_as_english() -> None:
    html = Translator("zh-Hans").format_message("run `doctor` <b>")
    assert html == '<span lang="en">run <code>doctor</code> &lt;b&gt;</span>'
    assert Translator("en").format_message("run `doctor`") == "run <code>doctor</code>"


def test_all_template_text_is_marked_for_translation(project: Path) -> None:
    """Only punctuation may remain once expressions, translated blocks and code are removed."""
    for path in sorted(
        [*project.glob("node/web/console/templates/*.html"), *project.glob("audit/**/*.html")]
    ):
        text = path.read_text(encoding="utf-8")
        for each in (r"{% trans.*?endtrans %}", r"{#.*?#}", r"{%.*?%}", r"{{.*?}}"):
            text = re.sub(each, "", text, flags=re.DOTALL)
        text = re.sub(r"<(code|style|script)\b.*?</\1>|<[^>]*>", "", text, flags=re.DOTALL)
        assert set(re.findall("[a-zA-Z]{2,}", text)) <= {"Concordat"}, path.name


def test_health_check_messages_are_not_f_strings(project: Path) -> None:
    """A message that is interpolated in advance cannot be translated."""
    faults = []
    for path in sorted((project / "node").rglob("*.py")):
        # Only `doctor` runs these checks, and the command line is not translated.
        if path.parent.name == "doctor" or path == project / "node/admin/server/tracing.py":
            continue
        for call in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            name = getattr(getattr(call, "func", None), "id", "")
            if isinstance(call, ast.Call) and name in ("HealthCheck", "Obstacle", "Missing"):
                plain = [each for each in call.args[-2:] if isinstance(each, ast.JoinedStr)]
                faults += [f"{path.name}:{each.lineno}: use Text" for each in plain]
    assert faults == []
