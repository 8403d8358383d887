"""Click parameter types for files and directories that must exist."""

import os
from pathlib import Path
from typing import Any

import click


class _ExistingPath(click.Path):
    """An existing path. Unlike `click.Path`, it reports a permission error as such."""

    def convert(
        self,
        value: str | os.PathLike[str],
        param: click.Parameter | None,
        ctx: click.Context | None,
    ) -> Any:
        """Return the path, or raise `click.BadParameter`."""
        try:
            os.stat(value)
            is_denied = not os.access(value, os.R_OK)
        except PermissionError:
            is_denied = True
        except OSError:
            is_denied = False  # click reports that the path does not exist
        if is_denied:
            advice = "Copy it to a location that you can read, or run the command with `sudo`."
            self.fail(f"{os.fspath(value)}: Permission denied. {advice}", param, ctx)
        return super().convert(value, param, ctx)


ExistingFile = _ExistingPath(path_type=Path, dir_okay=False, exists=True)
ExistingDirectory = _ExistingPath(path_type=Path, file_okay=False, exists=True)
