"""`common.workbook`: tables as CSV."""

from common.workbook import Sheet, render_csv


def test_csv_has_its_notes_and_no_formulas() -> None:
    sheet = Sheet("Title", ["=A note"], ["名称", "Count"], [["=1+1", -2], [" @x, y", None]])
    assert render_csv(sheet).decode() == (
        "\ufeff'=A note,\r\n,\r\n名称,Count\r\n'=1+1,-2\r\n\"' @x, y\",\r\n"
    )
