"""`encodings`: an encoding is suggested only if it does not garble the file."""

from collections.abc import Callable
from pathlib import Path

import pytest
from support.legacy_tables import LANGUAGES, make_table

from node.gateway.sources.encodings import find_encodings


def decode_all(folder: Path, text: str, encoding: str) -> list[str]:
    content = text.encode(encoding)
    (folder / "a.csv").write_bytes(content)
    return [content.decode(each).lstrip("\ufeff") for each in find_encodings(folder / "a.csv")]


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ("id,name\n1,张三\n2,李四\n3,买买提·艾力\n", "gbk"),
        ("地区,人口,面积\n甲市,120,30\n乙市,340,70\n", "gb18030"),
        ("编号,姓名\n1,王𠮷\n2,刘䶮\n3,赵志远\n", "gb18030"),
        ("縣市,人口\n臺北市,250\n高雄市,270\n新竹縣,58\n", "big5"),
        ("名前,住所\n山田たろう,東京都\nスズキ,大阪府\n", "shift_jis"),
        ("name;ort\nMüller;Köln\nStraßer;Düsseldorf\n", "cp1252"),
        ("imię;miasto\nŁukasz;Kraków\nMałgorzata;Gdańsk\n", "cp1250"),
        ("jméno;obec\nJiří;Plzeň\nTomáš;Děčín\n", "cp1250"),
        ("имя;город\nИван;Москва\nОльга;Нижний Новгород\nЮрий;Ярославль\n", "cp1251"),
        ("vārds;pilsēta\nJānis;Rīga\nBērziņš;Cēsis\n", "cp1257"),
        ("ad;şehir\nAyşe;İstanbul\nÇağrı;Muğla\n", "cp1254"),
        ("id,price\n1,5 €\n", "cp1252"),
        ("a,b\n" * 50_000 + "Müller,Straße\n", "cp1252"),
        ("id,name\n1,李四\n", "gbk"),
        ("id,name\n1,王明\n", "big5"),
        ("id,name\n1,김철수\n", "cp949"),
        ("id,name\n1,Muñoz\n", "cp1252"),
        ("id,name\n1,Toruń\n", "cp1250"),
        ("id,name\n1,Αθήνα\n", "cp1253"),
        ("id,name\n1,ירושלים\n", "cp1255"),
        ("id,name\n1,劉\n", "big5"),
    ],
    ids=lambda value: value[:9],
)
def test_right_encoding_is_offered_for_little_text(
    tmp_path: Path, text: str, encoding: str
) -> None:
    texts = decode_all(tmp_path, text, encoding)
    assert text in texts and len(set(texts)) == len(texts)


@pytest.mark.parametrize(
    "encoding",
    ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"],
)
@pytest.mark.parametrize(
    "text", ["id,name\n1,Ada\n", "id,name\n1,张三\n2,Müller\n", "a\n5 £\n", "a\nЯн\n", "a\nIași\n"]
)
def test_unicode_needs_no_question(tmp_path: Path, text: str, encoding: str) -> None:
    assert decode_all(tmp_path, text, encoding) == [text]


@pytest.mark.parametrize(("language", "encoding"), LANGUAGES.items())
@pytest.mark.parametrize("rows", [2, 20, 200])
@pytest.mark.parametrize("change", [str, str.upper])
def test_suggestion_never_garbles(
    tmp_path: Path, language: str, encoding: str, rows: int, change: Callable[[str], str]
) -> None:
    text = make_table(language, rows, change)
    assert text in decode_all(tmp_path, text, encoding)


@pytest.mark.parametrize("language", ["zh", "ko", "ja"])
def test_enough_text_needs_no_question(tmp_path: Path, language: str) -> None:
    text = make_table(language, 200)
    assert decode_all(tmp_path, text, LANGUAGES[language]) == [text]


@pytest.mark.parametrize("name", ["谢伟", "元"])
def test_gbk_that_is_utf_8_by_chance_gets_no_suggestion(tmp_path: Path, name: str) -> None:
    assert decode_all(tmp_path, f"id,name\n1,{name}\n", "gbk") == []


def test_repeated_word_is_little_text(tmp_path: Path) -> None:
    assert len(decode_all(tmp_path, "name\n" + "Muñoz\n" * 1000, "cp1252")) > 1


def test_choices_show_the_one_word_in_which_they_differ(tmp_path: Path) -> None:
    rows = "".join(f"Põhja-{chr(97 + row % 26)}mäe\n" for row in range(50_000))
    (tmp_path / "a.csv").write_bytes(f"street\n{rows}Puškini\n".encode("cp1257"))
    choices = find_encodings(tmp_path / "a.csv")
    assert "Puškini" in choices["cp1257"] and "Puðkini" in choices["cp1252"]


def test_nul_in_a_value_does_not_suggest_utf_16(tmp_path: Path) -> None:
    path = tmp_path / "names.csv"
    path.write_bytes(b"id,name\n1,a\0b\n2,Bob\n")
    assert list(find_encodings(path)) == ["utf-8"]
