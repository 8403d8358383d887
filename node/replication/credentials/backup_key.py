"""The file with what derives from a department's recovery key (`node.admin.backup_key`)."""

from pathlib import Path

from pyrage import RecipientError, x25519

from common.file_limits import SECRET_FILE
from common.paths import path_exists
from common.text_files import read_text_file
from node.config import Config
from node.errors import IdentityInvalid, Unavailable
from node.system.files import check_private, unavailable

BACKUP_KEY_FILE = "backup.key"
"""The name of the file in the keys directory."""

MAC_BYTES = 32

_SET_KEY_REMEDY = "Run `concordat-node backup-key`, which prompts for the recovery key."


def find_backup_key(config: Config) -> Path:
    """Return the path of a node's backup key. A hosted department that has none uses its host's."""
    path = config.path(config.node.keys) / BACKUP_KEY_FILE
    if config.node.host_backup_key and not path_exists(path):
        return config.path(config.node.host_backup_key)
    return path


def read_backup_key(config: Config) -> tuple[x25519.Recipient, bytes]:
    """Return the recipient of a node's backups, and their MAC key.

    Raises:
        IdentityInvalid: The file is missing or malformed, or other users have access to it.
        Unavailable: It cannot be read.
    """
    path = find_backup_key(config)
    try:
        check_private(path, IdentityInvalid)
        recipient, mac_key = read_text_file(path, SECRET_FILE).decode("ascii").split()
        key = x25519.Recipient.from_str(recipient), bytes.fromhex(mac_key)
        if len(key[1]) != MAC_BYTES:
            raise ValueError
    except FileNotFoundError:
        raise IdentityInvalid(
            f"there is no key for backups: {path} is missing",
            remedy=(
                f"{_SET_KEY_REMEDY} Nodes from `concordat-node dev` have none: create one with "
                "`age-keygen`."
            ),
        ) from None
    except ValueError, RecipientError:
        raise IdentityInvalid(f"{path} is not a backup key", remedy=_SET_KEY_REMEDY) from None
    except OSError as error:
        raise unavailable(error, path) from None
    return key


def find_sealing_secret(config: Config) -> bytes | None:
    """Return the secret for sealed copies, or None without a usable key. `doctor` reports that."""
    try:
        return read_backup_key(config)[1]
    except IdentityInvalid, Unavailable:
        return None
