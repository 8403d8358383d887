"""`files`: CSV and Parquet sources, and query parsing."""

import json
import sys
import tracemalloc
import zlib
from base64 import b85decode
from pathlib import Path
from typing import Any

import duckdb
import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.catalogue import Condition, Query, QueryRefused, SourceField, parse_query
from node.gateway.sources.base import Notations, Source, SourceDataError, SourceUnavailable
from node.gateway.sources.coercion import build_matchers as checks_of  # else pytest runs it
from node.gateway.sources.config import load_sources
from node.gateway.sources.files import FileSource

TEXT, NUMBER = SourceField("name", "text"), SourceField("age", "integer")
AMOUNT, DAY = SourceField("amount", "decimal"), SourceField("day", "date")
MOMENT = SourceField("moment", "timestamp")
FIELDS = [TEXT, NUMBER, AMOUNT, DAY, MOMENT]


def parsed(content: object) -> Query:
    return parse_query(json.dumps(content).encode(), FIELDS)


def read(source: Source, field: SourceField, content: object, *, rows_max: int = 100) -> list[Any]:
    found = source.read(
        fields=[field],
        query=parsed(content),
        rows_max=rows_max,
        bytes_max=1_000_000,
        timeout_s=30,
    )
    assert found.fields == (field.name,)
    return [value for (value,) in found.rows]


def csv_source(folder: Path, content: str | bytes, **options: Any) -> FileSource:
    path = folder / "table.csv"
    (folder / "new").write_bytes(content if isinstance(content, bytes) else content.encode())
    (folder / "new").replace(path)
    return FileSource("table", path=path, file_format="csv", **options)


@pytest.mark.parametrize(
    ("content", "hint"),
    [
        ({"wher": {}}, "unknown key"),
        ({"where": {"agee": 1}}, "did you mean age"),
        ({"where": {"name' OR 1=1 --": "x"}}, "unknown field"),
        ({"where": {"age": {"LIKE": 1}}}, "unknown operator"),
        ({"where": {"age": "1"}}, "integer"),
        ({"where": {"age": True}}, "integer"),
        ({"where": {"age": {"in": []}}}, "1 to"),
        ({"limit": 0}, "positive"),
        ({"limit": True}, "positive"),
        ([], "object"),
    ],
)
def test_invalid_query_is_rejected_with_hint(content: object, hint: str) -> None:
    with pytest.raises(QueryRefused, match=hint):
        parsed(content)


@pytest.mark.parametrize(
    "content",
    [
        ({"where": {"age": {}}}),
        ({"where": {"age": 2**70}}),
        ({"where": {"name": "\ud800"}}),
        ({"where": {"amount": "abc"}}),
        ({"where": {"day": "31.12.2026"}}),
    ],
)
def test_query_value_invalid_for_its_type_is_rejected(content: object) -> None:
    with pytest.raises(QueryRefused):
        parsed(content)


def test_canonically_equivalent_strings_match() -> None:
    [(_, passes)] = checks_of(parsed({"where": {"name": "e\u0301"}}))
    assert passes("\u00e9") and passes("e\u0301")


def test_sql_injection_is_treated_as_value(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "name\nAnna\n' OR 1=1 --\n")
    assert read(source, TEXT, {"where": {"name": "' OR 1=1 --"}}) == ["' OR 1=1 --"]


def test_result_over_row_limit_is_rejected(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "age\n1\n2\n3\n")
    with pytest.raises(QueryRefused, match="more than 2 rows"):
        read(source, NUMBER, {}, rows_max=2)
    assert read(source, NUMBER, {"limit": 2}, rows_max=2) == [1, 2]


def test_result_over_byte_limit_is_rejected(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "name\n" + "x" * 50 + "\n")
    with pytest.raises(QueryRefused, match="more than 49 bytes"):
        source.read(
            fields=[TEXT],
            query=Query(),
            rows_max=9,
            bytes_max=49,
            timeout_s=30,
        )


def test_encoding_delimiter_and_column_mapping_are_configurable(tmp_path: Path) -> None:
    content = "# export\nNAME;x\nZoë €;1\n".encode("iso-8859-15")
    source = csv_source(
        tmp_path,
        content,
        encoding="iso-8859-15",
        delimiter=";",
        header_lines=1,
        columns={"name": "NAME"},
    )
    assert read(source, TEXT, {"where": {"name": "Zoë €"}}) == ["Zoë €"]


@pytest.mark.parametrize("header_lines", [0, 1])
def test_wrong_declared_encoding_is_reported(tmp_path: Path, header_lines: int) -> None:
    content = ("x\n" * header_lines + "name\nZoë\n").encode("iso-8859-15")
    with pytest.raises(SourceDataError, match="not utf-8; set encoding to the one that"):
        read(csv_source(tmp_path, content, header_lines=header_lines), TEXT, {})


def test_missing_file_and_missing_column_raise_different_errors(tmp_path: Path) -> None:
    with pytest.raises(SourceUnavailable):
        read(FileSource("gone", path=tmp_path / "gone.csv", file_format="csv"), TEXT, {})
    with pytest.raises(SourceDataError):
        read(csv_source(tmp_path, "other\n1\n"), TEXT, {})


def test_blank_lines_are_skipped(tmp_path: Path) -> None:
    for content in ("name\na\n\nb\n\n", "name,age\na,1\n\nb,2\n\n"):
        assert read(csv_source(tmp_path, content), TEXT, {}) == ["a", "b"]


@pytest.mark.parametrize(
    ("end", "inner", "options"),
    [
        ("\r\n", "\n", {}),
        ("\n", "\r\n", {}),
        ("\r\n", "\n", {"header_lines": 1}),
        ("\r\n", "\n", {"delimiter": "||"}),
    ],
)
def test_header_cells_may_contain_line_breaks(
    tmp_path: Path, end: str, inner: str, options: dict[str, Any]
) -> None:
    """Excel uses different line endings inside cells and between rows."""
    lines = [f'"full{inner}name";age', "Anna;1", "Zoe;2", "Eva;old", ""]
    content = "a title\n" * options.get("header_lines", 0) + end.join(lines)
    content = content.replace(";", options.get("delimiter", ","))
    source = csv_source(tmp_path, content, columns={"name": f"full{inner}name"}, **options)
    assert read(source, TEXT, {}) == ["Anna", "Zoe", "Eva"]
    assert read(source, TEXT, {"where": {"name": "Zoe"}}) == ["Zoe"]
    if "delimiter" not in options:
        with pytest.raises(SourceDataError, match=f"line {5 + len(options)} of the file"):
            read(source, NUMBER, {})


@pytest.mark.parametrize("header", ['"a"b,name', 'name,"a ""b"""', '"a" ,"name"', 'a 5",name'])
def test_quote_in_header_does_not_swallow_rows(tmp_path: Path, header: str) -> None:
    assert read(csv_source(tmp_path, f"{header}\nAnna,Anna\n"), TEXT, {}) == ["Anna"]


def test_unterminated_header_is_rejected_without_leaking_data(tmp_path: Path) -> None:
    with pytest.raises(SourceDataError, match="in the header is not closed") as caught:
        read(csv_source(tmp_path, 'name,"age\nMueller,1\n'), TEXT, {})
    assert "Mueller" not in str(caught.value)


def test_column_names_are_unicode_normalized(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "Stra\u00dfe,Ma\u0308r\na,b\n", columns={"name": "M\u00e4r"})
    assert read(source, TEXT, {}) == ["b"]


@pytest.mark.parametrize(
    ("content", "hint"),
    [
        (b"PK\x03\x04", "set kind, such as"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "set kind, such as"),
        (b"sep=;\nname;age\n", "header_lines = 1"),
    ],
)
def test_spreadsheet_formats_are_rejected_with_hint(
    tmp_path: Path, content: bytes, hint: str
) -> None:
    with pytest.raises(SourceDataError, match=hint):
        read(csv_source(tmp_path, content), TEXT, {})


INT96 = (
    b"c-oaxy-or_5T4zT3nmmm+|8Z2;u<cJoCqcmVz8Ja_!C5tNQ`y_36iKFp!WjW_$0o7iG`(hK8i13=j<Lo32NaKGvC"
    b"haeBXDutz#o6A|fu9_XQV_1c=%U!Vn;mLVDDX3qu&T8J$k%NW$tb-9&=YlEW!;#yF6IDeS32%ma9T$gKc8Kc;@DE"
    b"N)t*JebC)ebKpUi3l}P+~mD;5C#D@2FWek@?5a#Y95TZrKW;QE?=2^V{Xxn{?EDPkzEj6Ig3*%r47pk<w%Jb6A?D"
    b"n8kchH-gEbZrT^TLPju0Z$`=lnZN{+CI6T=5zsLM!>naLeq&UJbs)zylUED_OVp)&S_YrFflo9uIV_q?Yer0w(I4"
    b"05}fl4)OYLW`hLP0-^c&hkzRK*DoO`1xVR(6#S?aQC-l|#N@fluoX&O(1Ry&r`BbToC|0@E3^hBvpJ@mhN@SZfW3"
    b"{lK~F3`f2GwX;#kWHUL-qX(egz!&|IIz7&B{+)0("
)
"""A compressed Parquet file whose column `t` has Spark's default timestamp type, INT96."""


WIDE = (
    b"c-jka3^EjD5Y-da(-CC?GT21fWEdD2m_V430RoujI&JeSD|B)>E6O6NW6B`GR-BxXnwu!f#30HiswB!J!Iqet"
    b"Uz%5<$_3Q#rxODrf%?RlBxNLJ)EHz$`6N}@7$jlJM1eA5Az~qF9G)^jD;a?1*l4mzs)20<N-(K$h=nj{C=?_X"
    b"6_%!!=q48w=q45w<(Dgzr4|)u=I1FGnduqm8A{54oH_-F1Ax8&0F1CBlm"
)
"""A compressed Parquet file with a 39-digit decimal, which DuckDB cannot write."""


@pytest.mark.slow
@pytest.mark.parametrize("cell", ["1.23457E+11", "1,23457E+11", "1E+12", "1.23456789012346E+17"])
@pytest.mark.parametrize("field", [NUMBER, TEXT])
def test_number_rounded_by_spreadsheet_fails_every_query(
    tmp_path: Path, field: SourceField, cell: str
) -> None:
    source = csv_source(tmp_path, f"{field.name};x\n{cell};1\n", delimiter=";")
    for wanted in (123456789012, 7):
        value = wanted if field is NUMBER else str(wanted)
        other = {"in": [value]} if field.type == "text" else {">=": value}
        for query in ({}, {"where": {field.name: value}}, {"where": {field.name: other}}):
            with pytest.raises(
                SourceDataError, match="in the original, give the column the format 0"
            ):
                read(source, field, query)


def test_exact_scientific_notation_is_accepted(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "age\n1e+05\n1.23456789012E+11\n")
    assert read(source, NUMBER, {}) == [100_000, 123_456_789_012]
    source = csv_source(tmp_path, "name\nwine+12\n5E11\n+372 5551234\n")
    assert read(source, TEXT, {}) == ["wine+12", "5E11", "+372 5551234"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("encoding", "text"),
    [
        *(("gbk", "元"), ("gb18030", "女"), ("gb2312", "路"), ("euc_kr", "짜"), ("cp949", "짜")),
        *(("euc_jp", "臓"), ("shift_jis", "ﾂｱ"), ("tis-620", "รถ")),
    ],
)
def test_accidentally_valid_utf_8_is_refused_with_safe_advice(
    tmp_path: Path, encoding: str, text: str
) -> None:
    content = f"id,amount,name\n1,100,{text}\n"
    assert content.encode(encoding).decode("utf-8") != content
    with pytest.raises(SourceDataError, match="save it as UTF-8 with a byte order mark"):
        read(csv_source(tmp_path, content.encode(encoding), encoding=encoding), TEXT, {})
    with pytest.raises(SourceDataError, match='set encoding = "utf-8"'):
        read(csv_source(tmp_path, content, encoding=encoding), TEXT, {})


def test_rows_of_empty_cells_are_skipped(tmp_path: Path) -> None:
    source = csv_source(tmp_path, 'name;age\n;\nAnna;\n;\n"";""\n;5\n;old\n', delimiter=";")
    assert read(source, TEXT, {}) == ["Anna", None, None]
    with pytest.raises(SourceDataError, match="line 7 of the file"):
        read(source, NUMBER, {})


def test_undeclared_delimiter_error_suggests_setting(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "name;Sum, EUR, net\nAnna;2,50\n")
    with pytest.raises(SourceDataError, match='set delimiter = ";"'):
        read(source, TEXT, {})


@pytest.mark.parametrize("name", ["b[1].csv", "b*.csv", "b?.csv"])
def test_file_name_is_not_treated_as_glob(tmp_path: Path, name: str) -> None:
    (tmp_path / "b1.csv").write_text("name\nZoe\n")
    (tmp_path / name).write_text("name\nAnna\n")
    assert read(FileSource("table", path=tmp_path / name, file_format="csv"), TEXT, {}) == ["Anna"]


def test_parquet_column_may_be_named_file_row_number(tmp_path: Path) -> None:
    path = tmp_path / "table.parquet"
    with duckdb.connect() as connection:
        rows = "SELECT * FROM (VALUES (5, 'Anna'), (6, 'Zoe')) AS t(File_Row_Number, name)"
        connection.execute(f"COPY ({rows}) TO '{path}' (FORMAT parquet)")
    source = FileSource("table", path=path, file_format="parquet")
    assert read(source, TEXT, {}) == ["Anna", "Zoe"]
    with pytest.raises(SourceDataError, match="row 1 of the file"):
        read(source, SourceField("name", "integer"), {})


def test_small_parquet_file_cannot_unpack_without_limit(tmp_path: Path) -> None:
    path = tmp_path / "table.parquet"
    with duckdb.connect() as connection:
        rows = "SELECT repeat('x', 100_000) AS name FROM range(2_048)"
        connection.execute(f"COPY ({rows}) TO '{path}' (FORMAT parquet, COMPRESSION zstd)")
    source = FileSource("table", path=path, file_format="parquet")
    with pytest.raises(SourceDataError, match="its rows are too large"):
        source.read(fields=[TEXT], query=Query(), rows_max=9_999, bytes_max=10**6, timeout_s=30)


def test_parquet_int96_timestamp_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "table.parquet"
    path.write_bytes(zlib.decompress(b85decode(INT96)))
    source = FileSource("table", path=path, file_format="parquet")
    with pytest.raises(SourceDataError, match="TIMESTAMP_MICROS"):
        read(source, SourceField("t", "timestamp"), {})
    assert [column.type for column in source.describe()] == ["integer", None]


def test_decimal_over_38_digits_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "table.parquet"
    path.write_bytes(zlib.decompress(b85decode(WIDE)))
    with pytest.raises(SourceDataError, match="more than 38 digits"):
        read(FileSource("table", path=path, file_format="parquet"), AMOUNT, {})


def test_directory_name_is_not_treated_as_hive_partition(tmp_path: Path) -> None:
    folder = tmp_path / "age=2024"
    folder.mkdir()
    with duckdb.connect() as connection:
        path = folder / "table.parquet"
        connection.execute(f"COPY (SELECT 5 AS age) TO '{path}' (FORMAT parquet)")
    assert read(FileSource("table", path=path, file_format="parquet"), NUMBER, {}) == [5]
    with pytest.raises(SourceUnavailable, match="a directory; specify a file"):
        read(FileSource("table", path=folder, file_format="parquet"), NUMBER, {})


@pytest.mark.parametrize(
    ("field", "cell"),
    [
        (NUMBER, "Anna"),
        (NUMBER, "1.5"),
        (AMOUNT, "abc"),
        (DAY, "not a day"),
        (TEXT, '"open'),
    ],
)
def test_cell_of_wrong_type_is_rejected(tmp_path: Path, field: SourceField, cell: str) -> None:
    with pytest.raises(SourceDataError):
        read(csv_source(tmp_path, f"{field.name}\n{cell}\n"), field, {})


def test_decimal_sign_must_be_configured(tmp_path: Path) -> None:
    undecided = "amount\n" + '"1,234"\n'
    with pytest.raises(SourceDataError, match="decimal_sign"):
        read(csv_source(tmp_path, undecided), AMOUNT, {})
    for form, value in (("comma", "1.234"), ("point", "1234")):
        source = csv_source(tmp_path, undecided, notations=Notations(form))
        assert read(source, AMOUNT, {"where": {"amount": value}}) == [value]


def test_error_gives_column_line_and_remedy_but_not_value(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "age,name\n1,a\nMueller,b\n")
    fault = source.sample([NUMBER, TEXT])
    assert fault.keys() == {"age"} and "Mueller" not in fault["age"].message
    assert "line 3 of the file" in fault["age"].message and "publish it as" in fault["age"].message


def test_error_reports_physical_line_number(tmp_path: Path) -> None:
    content = 'a title\nage,name\n1,"two\nlines"\n\nold,b\n'
    with pytest.raises(SourceDataError, match="line 6 of the file"):
        read(csv_source(tmp_path, content, header_lines=1), NUMBER, {})
    with pytest.raises(SourceDataError, match="1 cells under 2 columns.*header_lines"):
        read(csv_source(tmp_path, "name, as of May\nage;name\n1;a\n"), TEXT, {})


@pytest.mark.parametrize(
    ("rows", "remedy"),
    [
        ("Anna,1,x\nZoe,2\n", "line 3: 2 cells under 3 columns;.* without empty cells last"),
        ("Anna,1,x\r\n\x1a", "line 3: it has a DOS end-of-file marker"),
        ("Anna,1\nZoe,2,x\n", "line 2: 2 cells under 3 columns; if there are lines"),
    ],
)
def test_row_with_too_few_cells_is_rejected_with_remedy(
    tmp_path: Path, rows: str, remedy: str
) -> None:
    end = "\r\n" if "\r\n" in rows else "\n"
    with pytest.raises(SourceDataError, match=remedy):
        read(csv_source(tmp_path, f"name,age,b{end}{rows}"), TEXT, {})


def test_error_after_very_long_cell_reports_line_number(tmp_path: Path) -> None:
    source = csv_source(tmp_path, f"age,name\n1,{'x' * 200_000}\nMueller,b\n")
    with pytest.raises(SourceDataError, match="line 3 of the file"):
        read(source, NUMBER, {})


def test_decimals_are_compared_by_value(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "amount\n9\n100\n")
    assert read(source, AMOUNT, {"where": {"amount": {">": "10"}}}) == ["100"]


def test_invalid_parquet_value_is_reported_with_row(tmp_path: Path) -> None:
    path = tmp_path / "table.parquet"
    with duckdb.connect() as connection:
        connection.execute(
            f"COPY (FROM (VALUES ('5'), ('old')) AS t(age)) TO '{path}' (FORMAT parquet)"
        )
    with pytest.raises(SourceDataError, match="age is published as.*row 2 of the file"):
        read(FileSource("table", path=path, file_format="parquet"), NUMBER, {})


def test_parquet_timestamp_matches_iso_string(tmp_path: Path) -> None:
    path = tmp_path / "table.parquet"
    with duckdb.connect() as connection:
        connection.execute(
            f"COPY (SELECT TIMESTAMP '2026-01-02 03:04:05' AS moment) TO '{path}' (FORMAT parquet)"
        )
    source = FileSource("table", path=path, file_format="parquet")
    query = {"where": {"moment": "2026-01-02T03:04:05"}}
    assert read(source, MOMENT, query) == ["2026-01-02T03:04:05"]


@pytest.mark.slow
@given(
    ages=st.lists(st.integers(-50, 50), min_size=1, max_size=12),
    operator=st.sampled_from(["=", "<", "<=", ">", ">="]),
    wanted=st.integers(-50, 50),
)
def test_parquet_filter_agrees_with_reference_filter(
    tmp_path_factory: pytest.TempPathFactory, ages: list[int], operator: Any, wanted: int
) -> None:
    path = tmp_path_factory.mktemp("parquet") / "table.parquet"
    with duckdb.connect() as connection:
        connection.execute("CREATE TABLE t (age BIGINT)")
        connection.executemany("INSERT INTO t VALUES (?)", [[age] for age in ages])
        connection.execute(f"COPY t TO '{path}' (FORMAT parquet)")
    condition = Condition(NUMBER, operator, wanted)
    source = FileSource("table", path=path, file_format="parquet")
    [(_, passes)] = checks_of(Query((condition,)))
    kept = [age for age in ages if passes(age)]
    assert read(source, NUMBER, {"where": {"age": {operator: wanted}}}) == kept


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize(
    "preamble", ['"Report" of May\n', '"May,\r\nJune"\r\n', "\n", 'as of "May\n', '\ufeffa,"b\r']
)
def test_skipped_lines_may_contain_anything(tmp_path: Path, preamble: str, encoding: str) -> None:
    lines = len(preamble.splitlines())
    content = f"{preamble}name,age\na,1\nb,2\n".encode(encoding)
    source = csv_source(tmp_path, content, header_lines=lines, encoding=encoding)
    assert read(source, TEXT, {}) == ["a", "b"]


def test_error_line_number_includes_skipped_lines(tmp_path: Path) -> None:
    with pytest.raises(SourceDataError, match="line 5"):
        read(csv_source(tmp_path, '"x\ny"\nname\na\nb,c\n', header_lines=2), TEXT, {})


@pytest.mark.slow
def test_large_strings_are_read_with_bounded_memory(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "name\n" + ("x" * 1024 * 1024 + "\n") * 99)
    tracemalloc.start()
    try:
        with pytest.raises(QueryRefused, match="bytes match"):
            read(source, TEXT, {})
        assert tracemalloc.get_traced_memory()[1] < 30 * 1024 * 1024
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["csv", "parquet"])
def test_file_that_is_overwritten_during_a_read_is_read_whole_or_fails(
    tmp_path: Path, kind: Any
) -> None:
    path = tmp_path / f"table.{kind}"
    with duckdb.connect() as connection:
        connection.execute(f"COPY (FROM range(40_000) SELECT 12345678 AS age) TO '{path}'")
    found = FileSource("table", path=path, file_format=kind).stream(
        fields=[NUMBER], query=Query(), rows_max=10**6, bytes_max=10**9, timeout_s=30
    )
    next(found)
    path.write_bytes(path.read_bytes()[:-3])
    if kind == "csv":
        assert list(found) == [(12345678,)] * 39_999
    else:
        with pytest.raises(SourceUnavailable, match="changed while it was being read"):
            list(found)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("field", "cell", "wanted", "setting"),
    [
        (NUMBER, "1.000", 1000, "decimal_sign"),
        (AMOUNT, "\u00a01.000\t", "1000", "decimal_sign"),
        (AMOUNT, "59.437", "59437", "decimal_sign"),
        (AMOUNT, "1,5", "1.5", "decimal_sign"),
        (AMOUNT, "1 234.5", "1234.5", "decimal_sign"),
        (DAY, "31.01.2024", "2024-01-31", "dates"),
        (DAY, "02/03/2024", "2024-03-02", "dates"),
        (DAY, "2024/01/31", "2024-01-31", "dates"),
    ],
)
def test_undeclared_notation_is_refused_with_its_setting(
    tmp_path: Path, field: SourceField, cell: str, wanted: object, setting: str
) -> None:
    source = csv_source(tmp_path, f'{field.name}\n"{cell}"\n')
    for query in ({}, {"where": {field.name: wanted}}):
        with pytest.raises(SourceDataError, match=f"is ambiguous.*Set {setting} ="):
            read(source, field, query)


def test_plain_numbers_need_no_notation(tmp_path: Path) -> None:
    cells = ["0.125", "1234.567", "2.5", "-7"]
    assert read(csv_source(tmp_path, "\n".join(["amount", *cells])), AMOUNT, {}) == cells


@pytest.mark.parametrize(
    ("written", "declared", "advised"),
    [("utf-8", "cp1252", "utf-8"), ("utf-8-sig", "cp1252", "utf-8"), ("utf-16", "utf-8", "utf-16")],
)
def test_file_that_contradicts_its_encoding_is_refused(
    tmp_path: Path, written: str, declared: str, advised: str
) -> None:
    content = "name\nJõgeva\n".encode(written)
    with pytest.raises(SourceDataError, match=f'set encoding = "{advised}"'):
        read(csv_source(tmp_path, content, encoding=declared), TEXT, {})
    assert read(csv_source(tmp_path, content, encoding=advised), TEXT, {}) == ["Jõgeva"]


def test_gbk_file_is_never_garbled(tmp_path: Path) -> None:
    """GB 2312 has another code point than GBK for the dot in transcribed names."""
    content = "age,name\n1,张三\n3,买买提·艾力\n".encode("gbk")
    with pytest.raises(SourceDataError, match="set encoding") as caught:
        read(csv_source(tmp_path, content), TEXT, {})
    assert "cp1252" not in str(caught.value)
    source = csv_source(tmp_path, content, encoding="gb2312")
    assert read(source, NUMBER, {"where": {"name": "买买提·艾力"}}) == [3]


@pytest.mark.parametrize("end", ["", "\n", "\r\n,\r\n\r\n"])
def test_table_between_notes_with_chinese_column_names(tmp_path: Path, end: str) -> None:
    content = f'数据库：示例\n时间：2024\n地区,人口\n甲市,120\n乙市,340\n注："示例。\n数据来源{end}'
    (tmp_path / "t.csv").write_bytes(content.encode("gb18030"))
    table = {"kind": "csv", "dataset": "d", "path": "t.csv", "encoding": "gb18030"}
    settings = {**table, "header_lines": 2, "columns": {"name": "地区", "age": "人口"}}
    [(_, source)] = load_sources({"t": {**settings, "footer_lines": 2}}, tmp_path)
    assert read(source, NUMBER, {}) == [120, 340]
    assert read(source, NUMBER, {"where": {"name": "乙市"}}) == [340]
    for footer_lines in (0, 1, 9):
        [(_, source)] = load_sources({"t": {**settings, "footer_lines": footer_lines}}, tmp_path)
        with pytest.raises(SourceDataError, match="footer_lines"):
            read(source, NUMBER, {})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "cp1252"])
def test_first_line_is_a_row_if_column_names_are_declared(tmp_path: Path, encoding: str) -> None:
    content = "Zoë,1\nEva,old\n".encode(encoding)
    source = csv_source(tmp_path, content, encoding=encoding, column_names=("name", "age"))
    assert read(source, TEXT, {}) == ["Zoë", "Eva"]
    with pytest.raises(SourceDataError, match="line 2 of the file"):
        read(source, NUMBER, {})


def test_placeholder_identifier_is_nobody(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_text("spouse,age\nnone,1\n none ,-\nB,3\n")
    table = {"kind": "csv", "dataset": "d", "path": "t.csv", "null_values": ["none", "-"]}
    [(_, source)] = load_sources({"t": table}, tmp_path)
    spouse = SourceField("spouse", "text", "resident", ("[A-Z]", "[A-Z]{4}"))
    limits: dict[str, Any] = {"rows_max": 9, "bytes_max": 99, "timeout_s": 30}
    everybody = source.read(fields=[spouse, NUMBER], query=Query(), **limits)
    assert everybody.rows == ((None, 1), (None, None), ("B", 3))
    lookup = Query((Condition(spouse, "=", "NONE"),))
    assert source.read(fields=[NUMBER], query=lookup, **limits).rows == ()


def test_snapshot_applies_layout_and_outlasts_its_file(tmp_path: Path) -> None:
    content = "title\nname,age\nZoë,1\n,\nEva,2\nnote\n".encode("cp1252")
    source = csv_source(tmp_path, content, encoding="cp1252", header_lines=1, footer_lines=1)
    with (
        source.open_snapshot(fields=[TEXT], query=Query(), timeout_s=30) as snapshot,
        duckdb.connect() as connection,
    ):
        assert snapshot is not None
        statement = f"FROM {snapshot.relation} SELECT {snapshot.columns['name'].sql}"
        (tmp_path / "table.csv").write_text("name\n")
        assert connection.execute(statement).fetchall() == [("Zoë",), ("Eva",)]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has memfd_create")
def test_copy_is_in_memory_and_is_freed_with_its_last_source(tmp_path: Path) -> None:
    first = csv_source(tmp_path, "name\n张三\n".encode("gbk"), encoding="gbk")
    second = FileSource("b", path=tmp_path / "table.csv", file_format="csv", encoding="gbk")
    paths = set()
    for source in (first, second):
        with source.open_snapshot(fields=[TEXT], query=Query(), timeout_s=30) as snapshot:
            paths.add(Path(snapshot.path))
    [copy] = paths
    first.close()
    assert str(copy.readlink()).startswith("/memfd:")
    second.close()
    assert not copy.exists()


@pytest.mark.slow
def test_rows_of_a_large_file_stay_in_order(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "age\n" + "".join(f"{n}\n" for n in range(150_000)))
    ages = list(range(0, 150_000, 5_000))
    assert read(source, NUMBER, {"where": {"age": {"in": ages}}}) == ages


def test_declared_label_may_end_with_any_text(tmp_path: Path) -> None:
    content = "name,age\nAnna,1\nAs of 3 May,\n"
    source = csv_source(tmp_path, content, footer_lines=1, skipped_labels=("As of*",))
    assert read(source, TEXT, {}) == ["Anna"]
