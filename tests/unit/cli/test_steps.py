"""Steps are shown on a terminal, and never to scripts."""

from io import StringIO

import pytest

from cli import steps
from cli.output import SafeConsole


def show(monkeypatch: pytest.MonkeyPatch, *, is_terminal: bool) -> str:
    stream = StringIO()
    monkeypatch.setenv("TERM", "xterm")
    console = SafeConsole(file=stream, force_terminal=is_terminal, force_interactive=is_terminal)
    monkeypatch.setattr(steps, "error_console", console)
    with steps.show_steps("reading") as report:
        report("checking [b]\x1b]0;a.csv")
    return stream.getvalue()


def test_terminal_gets_the_step_and_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    text = show(monkeypatch, is_terminal=True)
    assert "reading" in text and "checking [b]" in text and "0:00:" in text
    assert "\x1b]0;" not in text


def test_script_gets_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    assert show(monkeypatch, is_terminal=False) == ""
