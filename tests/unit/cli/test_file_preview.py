"""The preview of `dataset add` shows the types that will be published."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from cli.file_source import plan_source
from cli.prompts import Prompter


@pytest.mark.parametrize(
    ("types", "kind", "value"),
    [
        ((), "timestamp", "2026-06-03T21:30:00+00:00"),
        (("paid_at=text",), "text", "2026-06-03T23:30:00+02:00"),
        (("Paid at=text",), "text", "2026-06-03T23:30:00+02:00"),
        (("paid_at=integer",), "integer", "2026-06-03T21:30:00+00:00"),
        (("paid_at=time", "other=text"), "timestamp", "2026-06-03T21:30:00+00:00"),
    ],
)
def test_preview_applies_corrected_types(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    types: tuple[str, ...],
    kind: str,
    value: str,
) -> None:
    path = tmp_path / "payments.csv"
    path.write_text("payer,Paid at\nAda,2026-06-03T23:30:00+02:00\n", encoding="utf-8")
    config: Any = SimpleNamespace(base=tmp_path, sources={})
    plan_source(path, config, {"dataset": "paid"}, Prompter(takes_defaults=True), types=types)
    [line] = [each for each in capsys.readouterr().out.splitlines() if "2026" in each]
    assert f" {kind} " in line and value in line
