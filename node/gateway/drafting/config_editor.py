"""Edits the sources and addresses in node.toml, keeping comments and all other settings."""

import fcntl
import os
import stat
import tomllib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import tomlkit

from common.bounded_files import read_file
from common.file_limits import SETTINGS_FILE
from ledger.text_files import decode_text
from node.errors import ConfigInvalid
from node.system.files import unavailable, write_atomically


def format_source(name: str, settings: Mapping[str, Any]) -> str:
    """Return the TOML table `[sources.NAME]`."""
    return tomlkit.dumps({"sources": {name: dict(settings)}})


def check_name_is_free(sources: Mapping[str, Any], name: str, settings: Mapping[str, Any]) -> None:
    """Raise ConfigInvalid if a different source has this name, or feeds the same dataset."""
    for other, table in sources.items():
        feeds_dataset = isinstance(table, dict) and table.get("dataset") == settings["dataset"]
        if (other == name or feeds_dataset) and (other, table) != (name, settings):
            raise ConfigInvalid(
                f"node.toml already has [sources.{other}], with other settings",
                remedy="Choose another name with --name, or edit or remove that source.",
            )


def add_source(path: Path, name: str, settings: Mapping[str, Any]) -> bool:
    """Append a source to a configuration file, atomically and durably.

    Returns:
        False if the file already has exactly this source.

    Raises:
        ConfigInvalid: Another source has the name or the dataset, or no table can be appended.
        Unavailable: The file cannot be read or replaced.
    """

    def append(text: str) -> str:
        sources = tomllib.loads(text).get("sources", {})
        check_name_is_free(sources, name, settings)
        return text if name in sources else f"{text}\n{format_source(name, settings)}"

    return _edit(path, append)


def remove_source(path: Path, name: str, settings: Mapping[str, Any]) -> bool:
    """Undo `add_source`, and keep any other edits made since. Raises the same errors.

    Returns:
        False if someone has changed the source's table, which then stays.
    """
    table = f"\n{format_source(name, settings)}"

    def remove(text: str) -> str:
        is_unchanged = tomllib.loads(text).get("sources", {}).get(name) == settings
        return "".join(text.rsplit(table, 1)) if is_unchanged else text

    return _edit(path, remove)


def change_setting(path: Path, name: str, key: str, value: object) -> None:
    """Change one setting of a source. Raises the same errors as `add_source`."""

    def change(text: str) -> str:
        document: Any = tomlkit.parse(text)
        if document["sources"][name].get(key) != value:
            document["sources"][name][key] = value
        return tomlkit.dumps(document)

    _edit(path, change)


def update_tables(path: Path, tables: Mapping[str, Mapping[str, str]]) -> None:
    """Set some settings of top-level tables. Raises the same errors as `add_source`."""

    def update(text: str) -> str:
        document = tomlkit.parse(text)
        for name, settings in tables.items():
            document.setdefault(name, {}).update(settings)
        return tomlkit.dumps(document)

    _edit(path, update)


def _edit(path: Path, change: Callable[[str], str]) -> bool:
    """Replace a file's text with UTF-8, keeping its mode. Return whether the text changed."""
    path = path.resolve()  # a symbolic link stays one
    try:
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)  # the file's own lock would not survive a rename
            old, mode = (
                decode_text(read_file(path, SETTINGS_FILE)),
                stat.S_IMODE(path.stat().st_mode),
            )
            new = change(old)
            tomllib.loads(new)
            if new != old:
                write_atomically(path, new.encode(), mode=mode)
                path.chmod(mode)
        finally:
            os.close(directory)
    except OSError as error:
        raise unavailable(error, path) from None
    except ValueError as error:
        raise ConfigInvalid(
            f"{path} cannot be edited: {error}", remedy="Write each source as [sources.NAME]."
        ) from None
    return new != old
