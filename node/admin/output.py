"""The result of a `concordat-node` command: text, or one JSON value with --json.

A command prints its result with `report`. With --json, whatever else it prints, such as prompts and
next steps, goes to standard error.
"""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TextIO

import click


@dataclass
class _JsonResult:
    stream: TextIO
    members: dict[str, Any]
    is_printed: bool = False


_result: ContextVar[_JsonResult | None] = ContextVar("result", default=None)


def is_json() -> bool:
    """Return whether the running command has --json."""
    return _result.get() is not None


def report(text: str | None = None, /, **members: Any) -> None:
    """Print text or, with --json, add the same facts to the result instead."""
    if (result := _result.get()) is not None:
        result.members.update(members)
    elif text is not None:
        click.echo(text)


def flush_result(value: Any = None, *, on_one_line: bool = False) -> None:
    """With --json, print `value` or the reported members now, rather than when the command ends.

    Args:
        on_one_line: For a command that keeps running, whose caller cannot read to the end.
    """
    result = _result.get()
    if result is not None and not result.is_printed:
        result.is_printed = True
        content = result.members if value is None else value
        # Only paths are converted. The text of any other object could contain a secret.
        text = json.dumps(content, indent=None if on_one_line else 2, default=_encode_path)
        click.echo(text, file=result.stream)


def _encode_path(value: object) -> str:
    if not isinstance(value, Path):
        raise TypeError(f"a result cannot contain {type(value).__name__}")
    return str(value)


@contextmanager
def collecting_json() -> Iterator[None]:
    """Print what the block reports as JSON, even if it fails: a new secret must not be lost."""
    previous = _result.set(_JsonResult(sys.stdout, {}))
    try:
        with redirect_stdout(sys.stderr):
            yield
    except click.UsageError as error:
        report(error={"code": "usage", "message": error.format_message(), "remedy": "See --help."})
        raise
    except (Exception, KeyboardInterrupt) as error:
        report(error={"code": "failed", "message": str(error) or "aborted", "remedy": ""})
        raise
    finally:
        try:
            flush_result()
        finally:
            _result.reset(previous)
