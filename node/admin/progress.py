"""Shows the progress of a long copy on standard error."""

import sys
import time

import click

TERMINAL_INTERVAL_S, LOG_INTERVAL_S = 1.0, 10.0
"""Seconds between two reports. A step that ends sooner shows nothing."""


class Progress:
    """Rewrites one line on a terminal, and appends lines to a log."""

    def __init__(self, activity: str, total_bytes: int) -> None:
        self._label = f"{activity}:"
        self._total_bytes, self._done_bytes = total_bytes, 0
        self._started_s = self._shown_s = time.monotonic()
        self._is_terminal = sys.stderr.isatty()

    def advance(self, size_bytes: int) -> None:
        """Count finished bytes, and report them if the interval has passed."""
        self._done_bytes += size_bytes
        now_s = time.monotonic()
        interval_s = TERMINAL_INTERVAL_S if self._is_terminal else LOG_INTERVAL_S
        if now_s - self._shown_s < interval_s or not self._done_bytes:
            return
        self._shown_s = now_s
        done = self._done_bytes / self._total_bytes
        minutes = 1 + int((now_s - self._started_s) * (1 - done) / done / 60)
        text = (
            f"{self._label:13}{done:.0%} of {self._total_bytes / 1e6:,.0f} MB, {minutes} min left"
        )
        click.echo(f"\r{text}\x1b[K" if self._is_terminal else f"{text}\n", nl=False, err=True)

    def close(self) -> None:
        """Erase the line on a terminal."""
        if self._is_terminal:
            click.echo("\r\x1b[K", nl=False, err=True)
