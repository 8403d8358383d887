"""The TLS certificate of the HTTP API, which may be renewed on disk while the node runs."""

import ssl
from pathlib import Path
from typing import TypeAlias

from node.config import Config
from node.errors import ConfigInvalid
from node.system.files import as_utf8_file, unreadable

FileVersion: TypeAlias = tuple[tuple[int, int, int], ...]
"""The modification time, size and inode of each file, for detecting changes."""


class HttpCertificate:
    """The TLS certificate for new HTTP connections. Its methods block.

    Attributes:
        context: None for plain HTTP. A failed reload leaves it unchanged.
    """

    def __init__(self, config: Config) -> None:
        """Load the certificate and key. Raises `ConfigInvalid`."""
        self.context: ssl.SSLContext | None = None
        self._config = config
        self._version: FileVersion = ()
        self.load(config)

    def load(self, config: Config) -> None:
        """Load the configured certificate and key. Raises `ConfigInvalid`."""
        files = tls_files(config)
        version = _read_version(files)
        context = create_tls_context(*files) if files else None
        self._config, self._version, self.context = config, version, context

    def detect_change(self) -> FileVersion | None:
        """Return the files' new version if they have changed since loading, otherwise None."""
        version = _read_version(tls_files(self._config))
        return None if version == self._version else version


def tls_files(config: Config) -> tuple[Path, ...]:
    """Return the paths of the certificate and key, or an empty tuple for plain HTTP.

    Symbolic links are not resolved, because a renewal may change their targets.
    """
    http = config.http
    return tuple(config.base / name for name in (http.tls_certificate, http.tls_key) if name)


def create_tls_context(certificate: Path, key: Path) -> ssl.SSLContext:
    """Create a server TLS context from PEM files. Raises `ConfigInvalid`."""

    def reject_password_prompt() -> str:
        raise ConfigInvalid(
            f"{key} is encrypted, and the node cannot prompt for a password",
            remedy="Decrypt it with `openssl pkey`, into a file of mode 0600.",
        )

    for setting, path in (("http.tls_certificate", certificate), ("http.tls_key", key)):
        try:
            path.open("rb").close()  # OpenSSL does not say which file it cannot read
        except OSError as error:
            raise unreadable(error, setting) from None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        with as_utf8_file(certificate) as chain, as_utf8_file(key) as private_key:
            context.load_cert_chain(chain, private_key, reject_password_prompt)
    except OSError as error:
        reason = getattr(error, "reason", None) or error.strerror
        raise ConfigInvalid(
            f"http.tls_certificate and http.tls_key cannot be used: {reason}",
            remedy=f"Check that {certificate} and {key} are matching PEM files.",
        ) from None
    return context


def _read_version(files: tuple[Path, ...]) -> FileVersion:
    try:
        stats = [path.stat() for path in files]
    except OSError:
        return ()  # loading them gives the reason
    return tuple((stat.st_mtime_ns, stat.st_size, stat.st_ino) for stat in stats)
