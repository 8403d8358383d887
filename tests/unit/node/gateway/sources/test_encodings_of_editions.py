"""`encodings`: an edition in another encoding is refused, and a correct one never is."""

from collections.abc import Callable
from pathlib import Path

import pytest
from support.legacy_tables import LANGUAGES, make_table

from node.gateway.sources.base import get_codec
from node.gateway.sources.csv_files import check_encoding
from node.gateway.sources.file_tables import InvalidFile

UNICODE = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]


def check(folder: Path, content: bytes, declared: str) -> None:
    (folder / "a.csv").write_bytes(content)
    check_encoding(folder / "a.csv", get_codec(declared))


@pytest.mark.parametrize(("language", "encoding"), LANGUAGES.items())
@pytest.mark.parametrize("change", [str, str.upper])
def test_correct_edition_is_accepted(
    tmp_path: Path, language: str, encoding: str, change: Callable[[str], str]
) -> None:
    for rows in (0, 1, 5, 20, 200):
        for each in (encoding, *UNICODE):
            check(tmp_path, make_table(language, rows, change).encode(each), each)


@pytest.mark.parametrize(
    ("language", "encoding"),
    [
        *(("ru", "koi8-r"), ("ru", "cp866"), ("ru", "iso-8859-5"), ("de", "cp437")),
        *(("fr", "mac-roman"), ("et", "iso-8859-15"), ("pl", "iso-8859-2"), ("de", "cp500")),
        *(("ja", "shift_jis"), ("ja", "euc_jp"), ("zh_Hant", "big5"), ("ko", "johab")),
    ],
)
@pytest.mark.parametrize("change", [str, str.upper])
def test_correct_edition_in_a_rare_encoding_is_accepted(
    tmp_path: Path, language: str, encoding: str, change: Callable[[str], str]
) -> None:
    check(tmp_path, make_table(language, 200, change).encode(encoding, "ignore"), encoding)


def test_legacy_encoding_instead_of_utf_16_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidFile) as refusal:
        check(tmp_path, "name\nZoë\n".encode("cp1252"), "utf-16-le")
    assert refusal.value.fault == InvalidFile.ENCODING


@pytest.mark.parametrize("declared", ["utf-16-le", "utf-16"])
def test_byte_order_mark_agrees_with_a_declared_byte_order(tmp_path: Path, declared: str) -> None:
    check(tmp_path, "\ufeffname\nZoë\n".encode("utf-16-le"), declared)


@pytest.mark.parametrize(("language", "declared"), LANGUAGES.items())
@pytest.mark.parametrize("written", UNICODE)
def test_unicode_instead_of_a_legacy_encoding_is_refused(
    tmp_path: Path, language: str, declared: str, written: str
) -> None:
    advised = written.removesuffix("-sig")
    for rows in (1, 200):
        with pytest.raises(InvalidFile, match=f'be {declared}; .*set encoding = "{advised}"'):
            check(tmp_path, make_table(language, rows).encode(written), declared)


@pytest.mark.parametrize(
    "text",
    ["Müller\n", "JOSÉ\n", "Иван\n", "20°\n" * 100_000 + "张三\n", "a\n" * 100_000 + "张三\n"],
    ids=["latin", "capitals", "cyrillic", "late-after-symbols", "late-after-ascii"],
)
def test_little_utf_8_instead_of_gbk_is_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(InvalidFile, match='set encoding = "utf-8"'):
        check(tmp_path, f"name\n{text}".encode(), "gbk")


@pytest.mark.parametrize(
    ("written", "declared"),
    [("utf-8", "utf-16-le"), ("utf-16-be", "utf-16-le"), ("utf-16-le", "utf-8")],
)
def test_other_unicode_encoding_is_refused(tmp_path: Path, written: str, declared: str) -> None:
    with pytest.raises(InvalidFile, match=f"does not seem to be {declared}"):
        check(tmp_path, "id,name\n1,Ada\n".encode(written), declared)


@pytest.mark.parametrize(
    ("language", "declared"),
    [
        *(("zh", "cp1252"), ("zh_Hant", "gbk"), ("ja", "gbk"), ("ko", "gbk")),
        *(("ru", "cp1252"), ("ru", "koi8-r"), ("el", "cp1251"), ("lv", "cp1252")),
    ],
)
def test_evidently_other_legacy_encoding_is_refused(
    tmp_path: Path, language: str, declared: str
) -> None:
    content = make_table(language, 200).encode(LANGUAGES[language])
    with pytest.raises(InvalidFile, match=f"does not seem to be {get_codec(declared)}"):
        check(tmp_path, content, declared)
