"""What a release has recorded is never recorded again."""

import json
import shutil
from pathlib import Path

import pytest
from support.golden_data import GOLDEN, RELEASES
from support.paths import VECTORS

from conformance.golden import make
from conformance.vectors import generate


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_recorder_refuses_version_that_has_data(tmp_path: Path) -> None:
    (tmp_path / make.read_version()).mkdir()
    assert make.main([], tmp_path) == 2
    assert not read_files(tmp_path)


def test_current_is_latest_release() -> None:
    assert (GOLDEN / "current").readlink() == Path(RELEASES[-1])


@pytest.fixture
def vectors(tmp_path: Path) -> Path:
    """Copy the recorded vectors."""
    return shutil.copytree(VECTORS, tmp_path / "vectors", ignore=shutil.ignore_patterns("*.py*"))


@pytest.mark.slow
def test_generator_adds_missing_vectors(vectors: Path) -> None:
    path = vectors / "ledger.json"
    first, *rest = json.loads(path.read_bytes())
    path.write_text(json.dumps(rest), encoding="ascii")
    assert generate.main(["--check"], vectors) == 1
    assert generate.main([], vectors) == 0
    assert json.loads(path.read_bytes()) == [*rest, first]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "before", "after"),
    [
        ("ledger.json", '"hex": "', '"hex": "00'),
        ("ledger.json", '"name": "', '"name": "dropped-'),
        ("shown.json", '"height": ', '"height": 1'),
        ("proofs/record.json", '"height": ', '"height": 1'),
    ],
)
def test_generator_refuses_to_change_or_drop_a_vector(
    vectors: Path, name: str, before: str, after: str, capsys: pytest.CaptureFixture[str]
) -> None:
    path = vectors / name
    path.write_text(path.read_text("ascii").replace(before, after, 1), encoding="ascii")
    recorded = read_files(vectors)
    assert generate.main([], vectors) == 1
    assert "Instead, keep them" in capsys.readouterr().err
    assert read_files(vectors) == recorded
