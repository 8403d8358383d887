"""The XML parts of minimal workbooks, for content that no spreadsheet program would write."""

NAMESPACES = " ".join(
    f'xmlns:{name}="urn:oasis:names:tc:opendocument:xmlns:{name}:1.0"'
    for name in ("office", "table", "text")
)
RELATIONSHIPS = (
    '<Relationships><Relationship Id="1" Type="/worksheet" Target="sheet.xml"/>'
    '<Relationship Id="2" Type="/sharedStrings" Target="strings.xml"/></Relationships>'
)

Parts = dict[str, str]


def ods(rows: str, *, prolog: str = "") -> Parts:
    table = f'<table:table table:name="S">{rows}</table:table>'
    root = "office:document-content"
    return {"content.xml": f"{prolog}<{root} {NAMESPACES}>{table}</{root}>"}


def ods_row(text: str, *, rows: int = 1, columns: int = 1) -> str:
    return (
        f'<table:table-row table:number-rows-repeated="{rows}">'
        f'<table:table-cell table:number-columns-repeated="{columns}"><text:p>{text}</text:p>'
        "</table:table-cell></table:table-row>"
    )


def xlsx(rows: str, *, strings: str = "") -> Parts:
    header = '<row><c t="str"><v>name</v></c></row>'
    return {
        "xl/workbook.xml": '<workbook xmlns:r="r"><sheet name="S" r:id="1"/></workbook>',
        "xl/_rels/workbook.xml.rels": RELATIONSHIPS,
        "xl/sheet.xml": f"<worksheet>{header}{rows}</worksheet>",
        "xl/strings.xml": f"<sst>{strings}</sst>",
    }
