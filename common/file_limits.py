"""The limits of the files that both the commands and the node read."""

from common.bounded_files import FileLimit
from ledger.genesis import GENESIS_FILE_BYTES_MAX

SECRET_FILE = FileLimit("a key, token or password", 64 * 1024)

PEM_FILE = FileLimit("a PEM file", 4 * 1024 * 1024)
"""The bundle of all public certificate authorities has about 250 kB."""

SETTINGS_FILE = FileLimit("a file of settings", 16 * 1024 * 1024)
"""`node.toml` takes about 2 kB for a source of 50 fields."""

DOCUMENT_FILE = FileLimit("an offer, policy, calendar or vocabulary", 4 * 1024 * 1024)
"""The ledger accepts a sixteenth of this, without indentation."""

GENESIS_FILE = FileLimit("a genesis, enrolment or invitation file", GENESIS_FILE_BYTES_MAX)

TOKENS_FILE = FileLimit("a node's file of tokens", 64 * 1024 * 1024)
"""A token takes about 400 bytes."""
