"""`concordat apply` refuses files past its limits, under a cap on memory and CPU time."""

import sys
from pathlib import Path

import pytest
from support.capped import run_capped

from cli.apply_documents import VALUES_MAX, parse_documents
from cli.apply_files import FILE_BYTES_MAX, OBJECTS_MAX

LOAD = (
    "import sys, pathlib; from cli.apply_files import load_definitions; "
    "load_definitions([pathlib.Path(sys.argv[1])])"
)


@pytest.mark.parametrize(
    ("name", "item", "size", "expected"),
    [
        ("a.yaml", "a,", FILE_BYTES_MAX - 4, f"more than {VALUES_MAX:,}"),
        ("a.json", "{},", FILE_BYTES_MAX - 4, f"more than {VALUES_MAX:,}"),
        ("a.json", "{},", 4 * OBJECTS_MAX, f"more than {OBJECTS_MAX:,} objects"),
        ("a.yaml", "[", 100, "over 32 levels"),
        ("a.yaml", " ", FILE_BYTES_MAX, "at most 16 MiB"),
    ],
)
def test_file_past_a_limit_is_refused(
    tmp_path: Path, name: str, item: str, size: int, expected: str
) -> None:
    (tmp_path / name).write_text(f"[{item * (size // len(item))}1]")
    done = run_capped([sys.executable, "-c", LOAD, tmp_path / name], memory_mb=400)
    assert expected in done.stdout


def test_keys_and_punctuation_in_text_are_not_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cli.apply_documents.VALUES_MAX", 3)
    text = b'{"a": "[,,,\\\\", "b": "\\",,,,{{{{"}'
    for name in ("a.json", "a.yaml"):
        [document] = parse_documents(text, name)
        assert document.value == {"a": "[,,,\\", "b": '",,,,{{{{'}
