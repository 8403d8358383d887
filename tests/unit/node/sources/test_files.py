"""`node.sources.files`: CSV and Parquet sources, and query parsing."""

import json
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
from node.sources.base import Notations, SourceDataError, SourceUnavailable
from node.sources.coercion import build_matchers as checks_of  # else pytest runs it
from node.sources.files import FileSource

TEXT, NUMBER = SourceField("name", "text"), SourceField("age", "integer")
AMOUNT, DAY = SourceField("amount", "decimal"), SourceField("day", "date")
MOMENT = SourceField("moment", "timestamp")
FIELDS = [TEXT, NUMBER, AMOUNT, DAY, MOMENT]


def parsed(content: object) -> Query:
    return parse_query(json.dumps(content).encode(), FIELDS)


def read(
    source: FileSource, field: SourceField, content: object, *, rows_max: int = 100
) -> list[Any]:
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
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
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
    assert passes("\u00e9")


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
        skip_lines=1,
        columns={"name": "NAME"},
    )
    assert read(source, TEXT, {"where": {"name": "Zoë €"}}) == ["Zoë €"]


@pytest.mark.parametrize("skip_lines", [0, 1])
def test_wrong_declared_encoding_is_reported(tmp_path: Path, skip_lines: int) -> None:
    content = ("x\n" * skip_lines + "name\nZoë\n").encode("iso-8859-15")
    with pytest.raises(SourceDataError, match='specify its encoding, such as encoding = "cp1252"'):
        read(csv_source(tmp_path, content, skip_lines=skip_lines), TEXT, {})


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
        ("\r\n", "\n", {"skip_lines": 1}),
        ("\r\n", "\n", {"delimiter": "||"}),
    ],
)
def test_header_cells_may_contain_line_breaks(
    tmp_path: Path, end: str, inner: str, options: dict[str, Any]
) -> None:
    """Excel uses different line endings inside cells and between rows."""
    lines = [f'"full{inner}name";age', "Anna;1", "Zoe;2", "Eva;old", ""]
    content = "a title\n" * options.get("skip_lines", 0) + end.join(lines)
    content = content.replace(";", options.get("delimiter", ";"))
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


def test_types_of_many_columns_are_inferred_separately(tmp_path: Path) -> None:
    cells = ["a", "1", "1.5"] * 12
    header = ",".join(f"c{number}" for number in range(len(cells)))
    source = csv_source(tmp_path, f"{header}\n{','.join(cells)}\n")
    assert [column.type for column in source.describe()] == ["text", "integer", "decimal"] * 12


def test_eight_digit_identifiers_are_not_inferred_as_dates(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "id,day\n00006947,2024-01-31\n27082440,31.01.2024\n")
    assert [column.type for column in source.describe()] == ["text", "date"]


def test_column_names_are_unicode_normalized(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "Stra\u00dfe,Ma\u0308r\na,b\n", columns={"name": "M\u00e4r"})
    assert read(source, TEXT, {}) == ["b"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_byte_order_mark_overrides_declared_encoding(tmp_path: Path, encoding: str) -> None:
    for declared in ("utf-8", "cp1252"):
        source = csv_source(tmp_path, "name\nZoë\n".encode(encoding), encoding=declared)
        assert read(source, TEXT, {}) == ["Zoë"]


@pytest.mark.parametrize(
    ("content", "hint"),
    [
        (b"PK\x03\x04", "save it as plain CSV"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "save it as plain CSV"),
        (b"sep=;\nname;age\n", "skip_lines = 1"),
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


@pytest.mark.parametrize("cell", ["1.23457E+11", "1,23457E+11", "1E+12", "1.23456789012346E+17"])
@pytest.mark.parametrize("field", [NUMBER, TEXT])
def test_number_rounded_by_spreadsheet_fails_every_query(
    tmp_path: Path, field: SourceField, cell: str
) -> None:
    source = csv_source(tmp_path, f"{field.name};x\n{cell};1\n")
    for wanted in (123456789012, 7):
        value = wanted if field is NUMBER else str(wanted)
        for query in ({}, {"where": {field.name: value}}, {"where": {field.name: {">=": value}}}):
            with pytest.raises(
                SourceDataError, match="in the original, give the column the format 0"
            ):
                read(source, field, query)


def test_exact_scientific_notation_is_accepted(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "age\n1e+05\n1.23456789012E+11\n")
    assert read(source, NUMBER, {}) == [100_000, 123_456_789_012]
    source = csv_source(tmp_path, "name\nwine+12\n5E11\n+372 5551234\n")
    assert read(source, TEXT, {}) == ["wine+12", "5E11", "+372 5551234"]


@pytest.mark.parametrize("skip_lines", [0, 1])
def test_utf_8_content_overrides_declared_encoding(tmp_path: Path, skip_lines: int) -> None:
    content = "# export\n" * skip_lines + "name\nJõgeva\n"
    for encoding in ("cp1252", "utf-8", "cp1252"):
        source = csv_source(
            tmp_path, content.encode(encoding), encoding="cp1252", skip_lines=skip_lines
        )
        assert read(source, TEXT, {"where": {"name": "Jõgeva"}}) == ["Jõgeva"]


@pytest.mark.parametrize(
    ("encoding", "text"),
    [
        *(("gbk", "元"), ("gb18030", "女"), ("gb2312", "路"), ("euc_kr", "짜"), ("cp949", "짜")),
        *(("euc_jp", "臓"), ("shift_jis", "ﾂｱ"), ("tis-620", "รถ")),
    ],
)
def test_accidentally_valid_utf_8_is_read_in_declared_encoding(
    tmp_path: Path, encoding: str, text: str
) -> None:
    content = f"id,amount,name\n1,100,{text}\n"
    assert content.encode(encoding).decode("utf-8") != content
    for written in (encoding, "utf-8"):
        source = csv_source(tmp_path, content.encode(written), encoding=encoding)
        assert read(source, TEXT, {}) == [text]


def test_rows_of_empty_cells_are_skipped(tmp_path: Path) -> None:
    source = csv_source(tmp_path, 'name;age\n;\nAnna;\n;\n"";""\n;5\n;old\n')
    assert read(source, TEXT, {}) == ["Anna", None, None]
    with pytest.raises(SourceDataError, match="line 7 of the file"):
        read(source, NUMBER, {})


def test_comma_followed_by_space_in_header_is_not_delimiter(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "name;Sum, EUR\nAnna;2,50\n")
    assert read(source, TEXT, {}) == ["Anna"]


def test_misdetected_delimiter_error_suggests_setting(tmp_path: Path) -> None:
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
        (TEXT, "a\0b"),
        (TEXT, '"open'),
    ],
)
def test_cell_of_wrong_type_is_rejected(tmp_path: Path, field: SourceField, cell: str) -> None:
    with pytest.raises(SourceDataError):
        read(csv_source(tmp_path, f"{field.name}\n{cell}\n"), field, {})


def test_decimal_sign_is_detected_or_must_be_configured(tmp_path: Path) -> None:
    assert read(csv_source(tmp_path, "age;amount\n1;1.234\n2;0,5\n"), AMOUNT, {}) == ["1234", "0.5"]
    undecided = "amount\n" + '"1,234"\n'
    with pytest.raises(SourceDataError, match="decimal_sign"):
        read(csv_source(tmp_path, undecided), AMOUNT, {})
    for form, value in (("comma", "1.234"), ("point", "1234")):
        source = csv_source(tmp_path, undecided, notations=Notations(form))
        assert read(source, AMOUNT, {"where": {"amount": value}}) == [value]


def test_date_order_is_detected_or_rejected_as_ambiguous(tmp_path: Path) -> None:
    days = ["2024-01-02", "2024-01-31"]
    assert read(csv_source(tmp_path, "day\n02/01/2024\n31/01/2024\n"), DAY, {}) == days
    assert read(csv_source(tmp_path, "day\n01/02/2024\n01/31/2024\n"), DAY, {}) == days
    with pytest.raises(SourceDataError, match="dates"):
        read(csv_source(tmp_path, "day\n01/02/2024\n"), DAY, {})


def test_error_gives_column_line_and_remedy_but_not_value(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "age,name\n1,a\nMueller,b\n")
    fault = source.sample([NUMBER, TEXT])
    assert fault.keys() == {"age"} and "Mueller" not in fault["age"]
    assert "line 3 of the file" in fault["age"] and "publish it as" in fault["age"]


def test_error_reports_physical_line_number(tmp_path: Path) -> None:
    content = 'a title\nage;name\n1;"two\nlines"\n\nold;b\n'
    with pytest.raises(SourceDataError, match="line 6 of the file"):
        read(csv_source(tmp_path, content, skip_lines=1), NUMBER, {})
    with pytest.raises(SourceDataError, match="1 cells under 2 columns.*skip_lines"):
        csv_source(tmp_path, "trees, as of May\nage;name\n1;a\n").describe()


@pytest.mark.parametrize(
    ("rows", "remedy"),
    [
        ("Anna,1,x\nZoe,2\n", "line 3: 2 cells under 3 columns; put a column without empty cells"),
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


def test_error_after_very_long_cell_reports_row_number(tmp_path: Path) -> None:
    """Python's CSV reader rejects such a cell, so the line number cannot be determined."""
    source = csv_source(tmp_path, f"age,name\n1,{'x' * 200_000}\nMueller,b\n")
    with pytest.raises(SourceDataError, match="row 2 below the header"):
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


@given(
    ages=st.lists(st.integers(-50, 50), max_size=12),
    operator=st.sampled_from(["=", "<", "<=", ">", ">="]),
    wanted=st.integers(-50, 50),
)
def test_parquet_filter_agrees_with_reference_filter(
    tmp_path_factory: pytest.TempPathFactory, ages: list[int], operator: Any, wanted: int
) -> None:
    path = tmp_path_factory.mktemp("parquet") / "table.parquet"
    with duckdb.connect() as connection:
        connection.execute("CREATE TABLE t (age BIGINT)")
        if ages:
            connection.executemany("INSERT INTO t VALUES (?)", [[age] for age in ages])
        connection.execute(f"COPY t TO '{path}' (FORMAT parquet)")
    condition = Condition(NUMBER, operator, wanted)
    source = FileSource("table", path=path, file_format="parquet")
    [(_, passes)] = checks_of(Query((condition,)))
    kept = [age for age in ages if passes(age)]
    assert read(source, NUMBER, {"where": {"age": {operator: wanted}}}) == kept


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize(
    "preamble", ['"Report" of May\n', '"May,\r\nJune"\r\n', "\n", 'as of "May\n', '\ufeffa,"b\r']
)
def test_skipped_lines_may_contain_anything(tmp_path: Path, preamble: str, encoding: str) -> None:
    lines = len(preamble.splitlines())
    content = f"{preamble}name,age\na,1\nb,2\n".encode(encoding)
    source = csv_source(tmp_path, content, skip_lines=lines, encoding=encoding)
    assert read(source, TEXT, {}) == ["a", "b"]


def test_error_line_number_includes_skipped_lines(tmp_path: Path) -> None:
    with pytest.raises(SourceDataError, match="line 5"):
        read(csv_source(tmp_path, '"x\ny"\nname\na\nb,c\n', skip_lines=2), TEXT, {})


def test_large_strings_are_read_with_bounded_memory(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "name\n" + ("x" * 1024 * 1024 + "\n") * 99)
    tracemalloc.start()
    try:
        with pytest.raises(QueryRefused, match="bytes match"):
            read(source, TEXT, {})
        assert tracemalloc.get_traced_memory()[1] < 30 * 1024 * 1024
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("encoding", ["utf-8", "cp1252"])
@pytest.mark.parametrize("rows", [5, 2_000, 30_000])
def test_file_modified_during_read_is_unavailable(tmp_path: Path, rows: int, encoding: str) -> None:
    content = "age\n" + "12345678\n" * 40_000
    source = csv_source(tmp_path, content, encoding=encoding)
    found = source.stream(
        fields=[NUMBER], query=Query(), rows_max=10**6, bytes_max=10**9, timeout_s=30
    )
    for _ in range(rows):
        next(found)
    (tmp_path / "table.csv").write_text(content[: len(content) // 2 - 3])
    rest = []
    with pytest.raises(SourceUnavailable, match="changed while it was being read"):
        for row in found:
            rest.append(row)
    assert set(rest) <= {(12345678,)}


@pytest.mark.parametrize(
    ("field", "cells"),
    [
        (NUMBER, ["1.000", "2.000"]),
        (NUMBER, ["1.000", "250", "\t3.000\u00a0"]),
        (AMOUNT, ["1.000", "2"]),
        (AMOUNT, ["\u00a01.000\t"]),
        (AMOUNT, ["0,125", "12,500", "1.5"]),
        (AMOUNT, [*["1,5"] * 9, "1.500", "1.5"]),
        (DAY, ["13/01/2024", "25/01/2024", "01/13/2024", "02/03/2024"]),
        (DAY, [*["2024-01-31"] * 9, "02/03/2024"]),
    ],
)
def test_ambiguous_column_is_rejected(tmp_path: Path, field: SourceField, cells: list[str]) -> None:
    content = "\n".join([f"{field.name};x", *(f"{cell};" for cell in cells), ""])
    for query in ({}, {"limit": 1}):
        with pytest.raises(SourceDataError, match="is ambiguous"):
            read(csv_source(tmp_path, content), field, query)


@pytest.mark.parametrize(
    ("cells", "values"),
    [
        (["0,125", "12,500"], ["0.125", "12.500"]),
        (["0.125", "12.500"], ["0.125", "12.500"]),
        (["1.000", "1.000.000"], ["1000", "1000000"]),
        (["1.000", "2.5"], ["1.000", "2.5"]),
        (["1234.567", "1.000"], ["1234.567", "1.000"]),
        (["1,00E+05", "1,234E+03"], ["100000", "1234"]),
    ],
)
def test_one_unambiguous_cell_determines_column_notation(
    tmp_path: Path, cells: list[str], values: list[str]
) -> None:
    content = "\n".join(["amount;x", *(f"{cell};" for cell in cells), ""])
    assert read(csv_source(tmp_path, content), AMOUNT, {}) == values


@pytest.mark.parametrize(
    ("rows", "field", "values"),
    [
        (["1.000,", "12.000,"], NUMBER, None),
        (["1.000,", "12.000,"], AMOUNT, ["1.000", "12.000"]),
        (["1.0,", "2,"], NUMBER, [1, 2]),
        (["12.345,"], AMOUNT, ["12.345"]),
        (['12.345,"1.234,50"'], AMOUNT, None),
        (['12.345,"0,5"', "0.125,"], AMOUNT, ["12.345", "0.125"]),
        (['12.345,"Mets, Anu"', '2.345,"1,234"'], AMOUNT, ["12.345", "2.345"]),
    ],
)
def test_point_in_comma_delimited_file_may_be_thousands_separator(
    tmp_path: Path, rows: list[str], field: SourceField, values: list[object] | None
) -> None:
    source = csv_source(tmp_path, "\n".join([f"{field.name},x", *rows, ""]))
    if values is None:
        with pytest.raises(SourceDataError, match="decimal_sign"):
            read(source, field, {})
    else:
        assert read(source, field, {}) == values


def test_comma_in_text_column_does_not_affect_decimal_sign(tmp_path: Path) -> None:
    source = csv_source(tmp_path, 'amount,name\n1.799,"2,4"\n1.689,3\n')
    for kind in ("text", "decimal", "text"):
        faults = source.sample([AMOUNT, SourceField("name", kind)])
        assert bool(faults) is (kind == "decimal")
    query = Query(published=(AMOUNT, TEXT))
    found = source.read(fields=[AMOUNT], query=query, rows_max=9, bytes_max=99, timeout_s=30)
    assert found.rows == (("1.799",), ("1.689",))
    with pytest.raises(SourceDataError, match="ambiguous"):
        read(source, AMOUNT, {})  # the other column's type is unknown here


def test_notation_is_detected_again_for_replaced_file(tmp_path: Path) -> None:
    source = csv_source(tmp_path, "amount;x\n1,5;\n2.000;\n", encoding="cp1252")
    assert read(source, AMOUNT, {}) == ["1.5", "2000"]
    (tmp_path / "new.csv").write_text("amount;x\n1.5;\n2.000;\n")
    (tmp_path / "new.csv").rename(tmp_path / "table.csv")
    assert read(source, AMOUNT, {}) == ["1.5", "2.000"]


def test_notation_detection_completes_despite_read_timeout(
    tmp_path: Path,
) -> None:
    source = csv_source(tmp_path, "amount;x\n" + "1.000;\n" * 200_000)
    for _ in range(2):
        with pytest.raises(SourceDataError, match="is ambiguous"):
            source.read(fields=[AMOUNT], query=Query(), rows_max=9, bytes_max=99, timeout_s=0)
