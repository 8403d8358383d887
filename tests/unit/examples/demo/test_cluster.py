"""The demo's node cluster."""

from pathlib import Path

from demo.cluster import ERROR_LINES, Department


def test_failed_demo_shows_node_log_from_first_error(tmp_path: Path) -> None:
    node = Department("health", tmp_path, 8400, 7400)
    assert node.errors() == []
    told = ["12:00 [info     ] node started", "12:01 [error    ] a batch failed", "Traceback"]
    (tmp_path / "node.log").write_text("\n".join(told + ["more"] * ERROR_LINES))
    assert node.errors()[:2] == ["[error    ] a batch failed", "Traceback"]
    assert len(node.errors()) == ERROR_LINES
