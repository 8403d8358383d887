"""The `setup` container: merges the chart's settings into node.toml before the node starts.

If the node cannot start, this waits until the pod is deleted, so that `kubectl exec` can reach the
volume. It does not poll, because its exit would kill a command that is still running, such as an
`init` that has yet to show the recovery key.
"""

import json
import signal
import sys
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

if __name__ == "__main__":  # before the slow imports: process 1 ignores SIGTERM by default
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))

import tomlkit

from ledger.errors import LedgerError
from ledger.text_files import decode_text
from node.admin.commands.options import print_error
from node.admin.server.setup import validate_setup
from node.config import load_config
from node.errors import ConfigInvalid, NodeError
from node.system.files import write_atomically

CONFIG = Path("node.toml")
SETTINGS = Path(__file__).with_name("settings.json")
LAST_APPLIED = Path("last-applied-settings.json")


def merge(text: str, previous: dict[str, Any], settings: dict[str, Any]) -> str:
    """Set `settings` in a TOML document, and remove those that only `previous` has."""
    document: Any = tomlkit.parse(text)
    for section, table in previous.items():
        for key in table:
            if key not in settings.get(section, {}) and key in document.get(section, {}):
                del document[section][key]
    for section, table in settings.items():
        for key, value in table.items():
            if section not in document:
                document[section] = {key: value}
            elif document[section].get(key) != value:
                document[section][key] = value
    return tomlkit.dumps(document)


def prepare() -> None:
    """Update node.toml if the result is valid. Raises NodeError or LedgerError otherwise."""
    if not CONFIG.exists():
        raise ConfigInvalid(
            "this volume has no node yet",
            remedy="Run `concordat-node found`, `init` or `restore` in this container.",
        )
    settings = SETTINGS.read_bytes()
    try:
        previous = json.loads(LAST_APPLIED.read_bytes()) if LAST_APPLIED.exists() else {}
        content = merge(decode_text(CONFIG.read_bytes()), previous, json.loads(settings)).encode()
    except (OSError, ValueError, TypeError, AttributeError) as error:
        raise ConfigInvalid(f"the values cannot be merged into {CONFIG}: {error}") from None
    with TemporaryDirectory() as directory:
        candidate = Path(directory, CONFIG)
        candidate.write_bytes(content)
        config = load_config(candidate)
    validate_setup(replace(config, file=CONFIG.absolute()), is_stopped=True)
    write_atomically(CONFIG, content, mode=0o600)
    write_atomically(LAST_APPLIED, settings, mode=0o600)


if __name__ == "__main__":
    if "--paused" in sys.argv:
        sys.stderr.write("waiting: the value `paused` is true\n")
    else:
        try:
            prepare()
            sys.exit(0)
        except (NodeError, LedgerError) as error:
            print_error(error, error.remedy)
            sys.stderr.write("waiting: when that is done, delete this pod to start the node\n")
    while True:
        signal.pause()
