"""The TLS certificate of the HTTP interface. It may be renewed on disk while the node runs."""

import ssl
from pathlib import Path
from typing import TypeAlias

from node.config import Config
from node.errors import ConfigInvalid

Stamp: TypeAlias = tuple[tuple[int, int, int], ...]
"""Time of the last change, size and inode of each file."""


class AppCertificate:
    """The TLS certificate for new connections of apps. Its methods block.

    context: None if HTTP is plain. Files that cannot be used change nothing.
    """

    def __init__(self, config: Config) -> None:
        """Load the files. Raises ConfigInvalid."""
        self.context: ssl.SSLContext | None = None
        self._config = config
        self._stamp: Stamp = ()
        self.load(config)

    def load(self, config: Config) -> None:
        """Load the files that a configuration names. Raises ConfigInvalid."""
        files = tls_files(config)
        stamp = _stamp(files)
        context = make_context(*files) if files else None
        self._config, self._stamp, self.context = config, stamp, context

    def changed(self) -> Stamp | None:
        """Return the stamp of the files if they have changed since they were loaded, else None."""
        try:
            stamp = _stamp(tls_files(self._config))
        except ConfigInvalid:
            return ()
        return None if stamp == self._stamp else stamp


def tls_files(config: Config) -> tuple[Path, ...]:
    """Return the paths of certificate and key, or nothing if HTTP is plain.

    Symbolic links are not resolved: a renewal may change their targets.
    """
    http = config.http
    return tuple(config.base / each for each in (http.tls_certificate, http.tls_key) if each)


def make_context(certificate: Path, key: Path) -> ssl.SSLContext:
    """Make a server's TLS context from these PEM files. Raises ConfigInvalid."""

    def refuse() -> str:
        raise ConfigInvalid(
            f"{key} is encrypted, and nobody is there to type a password",
            remedy="Decrypt it with `openssl pkey`, into a file of mode 0600.",
        )

    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key, refuse)
    except OSError as error:
        reason = getattr(error, "reason", None) or error.strerror
        raise ConfigInvalid(
            f"http.tls_certificate and http.tls_key cannot be used: {reason}",
            remedy=f"Are {certificate} and {key} PEM files that belong together?",
        ) from None
    return context


def _stamp(files: tuple[Path, ...]) -> Stamp:
    try:
        found = [path.stat() for path in files]
    except OSError as error:
        raise ConfigInvalid(f"cannot read {error.filename}: {error.strerror}") from None
    return tuple((each.st_mtime_ns, each.st_size, each.st_ino) for each in found)
