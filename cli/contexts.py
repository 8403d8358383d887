"""The contexts that `concordat login` saves, each in one private file."""

import os
import re
from pathlib import Path

import click
import msgspec

from cli.output import CommandError
from common.file_limits import SETTINGS_FILE
from common.files import open_replacement, replace_file
from common.text_files import read_text_file


class SavedContext(msgspec.Struct, frozen=True):
    """A node and a token for it.

    Attributes:
        identity: The token's owner, in words, at the time of the login.
        ca: The content of the file that the user passed. Likewise `genesis`.
    """

    url: str
    token: str
    identity: str
    ca: str | None
    genesis: str | None


def get_directory() -> Path:
    """Return the directory of the contexts, which may not exist yet."""
    config_home = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    return Path(os.environ.get("CONCORDAT_CONFIG_DIR") or config_home / "concordat", "contexts")


def list_names() -> list[str]:
    """Return the names of all contexts, sorted."""
    return sorted(path.stem for path in get_directory().glob("*.json"))


def _find_file(name: str) -> Path:
    if name not in list_names():
        raise CommandError(
            f"there is no context named {name}",
            "List the contexts with `concordat context`, or add one with `concordat login URL`.",
        )
    return get_directory() / f"{name}.json"


def load(name: str) -> SavedContext:
    """Read a context. Raises `CommandError` if it is missing, corrupt or not private."""
    path = _find_file(name)
    if path.stat().st_mode & 0o077:
        raise CommandError(f"other users can access {path}", f"Run `chmod 600 {path}`.")
    try:
        return msgspec.json.decode(read_text_file(path, SETTINGS_FILE), type=SavedContext)
    except msgspec.DecodeError, UnicodeDecodeError:
        remedy = f"Run `concordat logout {name}`, and log in again."
        raise CommandError(f"{path} is corrupt", remedy) from None


def save(name: str, context: SavedContext) -> None:
    """Create or replace a context atomically. Raises `CommandError` if the name is invalid."""
    if not re.fullmatch(r"\w[\w.@-]{0,79}", name):
        raise CommandError(f"{name} is not a valid context name", "Use letters, digits and -.")
    get_directory().mkdir(mode=0o700, parents=True, exist_ok=True)
    with open_replacement(get_directory() / f"{name}.json", mode=0o600) as file:
        file.write(msgspec.json.encode(context))


def remove(name: str) -> None:
    """Delete a context, even a corrupt one. No other context becomes the current one."""
    if name == read_current_name():
        (get_directory() / "current").unlink()
    _find_file(name).unlink()


def set_current(name: str) -> None:
    """Make a context the default of later commands."""
    replace_file(get_directory() / "current", name.encode())


def read_current_name() -> str | None:
    """Return the name of the current context, if there is one."""
    path = get_directory() / "current"
    if not os.path.isfile(path):  # a service user may have no access to HOME
        return None
    return read_text_file(path, SETTINGS_FILE).decode(errors="replace").strip() or None


def get_requested_name() -> str | None:
    """Return the value of the running command's --context option."""
    return click.get_current_context().meta.get("context")


def load_selected() -> SavedContext | None:
    """Return the context that --context names, or else the current one."""
    name = get_requested_name()
    if name is None:
        name = read_current_name()
    return None if name is None else load(name)


def find_for_url(url: str) -> SavedContext | None:
    """Return the selected context if it has this URL, or else the only context that has it.

    No other context stands in for the one that --context names.
    """
    selected, url = load_selected(), normalize_url(url)
    if selected is not None and selected.url == url:
        return selected
    if get_requested_name() is not None:
        return None
    matches = [context for context in map(load, list_names()) if context.url == url]
    return matches[0] if len(matches) == 1 else None


def normalize_url(url: str) -> str:
    """Return a node's URL without a final slash, `/v1` or `/console`."""
    return url.rstrip("/").removesuffix("/v1").removesuffix("/console")
