"""Files that a user downloads, through the HTTP API or the console."""

from dataclasses import dataclass

from common.workbook import XLSX, Sheet, render_csv, render_workbook
from ledger.timestamps import to_datetime


@dataclass(frozen=True, slots=True)
class Download:
    """A file to download. `file_name` must be ASCII, without quotation marks."""

    content: bytes
    media_type: str
    file_name: str


def render_sheet(sheet: Sheet, file_name: str, *, now_ms: int) -> Download:
    """Render a sheet as CSV or XLSX, according to the suffix of `file_name`. Blocks."""
    if file_name.endswith(".csv"):
        return Download(render_csv(sheet), "text/csv", file_name)
    content = render_workbook([sheet], created=to_datetime(now_ms))
    return Download(content, XLSX, file_name)
