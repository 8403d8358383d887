"""The container of backups and ledger copies: a tar archive and its MAC, encrypted with age.

Nothing in an archive is parsed before its MAC is verified (`node.admin.backup_key`).
"""

import os
import shutil
import tarfile
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import ExitStack, closing
from io import BytesIO
from pathlib import Path
from typing import IO, cast

import msgspec

from node.admin.backup_key import AuthenticatedFile, BackupKey, seal_stream
from node.admin.progress import Progress
from node.errors import BackupDamaged
from node.system.files import atomic_writer, make_directory

TAR_HEADER_BYTES_MAX = 32 * 1024
"""Maximum bytes read to parse one member's tar headers, including `tarfile`'s read-ahead."""

_NOT_AN_ARCHIVE = "it decrypts, but is not a valid archive"


class Versioned(msgspec.Struct):
    """The member of a manifest that every version has. Read it before anything else."""

    version: int


def write_archive(
    file: IO[bytes],
    key: BackupKey,
    contents: Iterable[tuple[str, bytes]],
    paths: Mapping[str, Path],
    *,
    created_ms: int,
) -> None:
    """Write `contents` and then the files at `paths`, each under its name. Raises OSError."""

    def build_header(name: str, size: int) -> tarfile.TarInfo:
        member = tarfile.TarInfo(name)
        member.size, member.mode, member.mtime = size, 0o600, created_ms // 1000
        return member

    with (
        closing(Progress("writing", sum_sizes(paths.values()))) as progress,
        seal_stream(file, key) as stream,
        tarfile.open(fileobj=stream, mode="w|") as archive,
    ):
        for name, content in contents:
            archive.addfile(build_header(name, len(content)), BytesIO(content))
        for name, path in paths.items():
            with path.open("rb") as source:
                size = os.fstat(source.fileno()).st_size
                archive.addfile(build_header(name, size), source)
            progress.advance(size)


def sum_sizes(paths: Iterable[Path]) -> int:
    """Return the total size of files in bytes."""
    return sum(path.stat().st_size for path in paths)


def iter_members(
    file: AuthenticatedFile, is_expected: Callable[[str], bool]
) -> Generator[tuple[tarfile.TarInfo, IO[bytes]]]:
    """Yield the header and content of each member.

    Raises:
        BackupInvalid: The archive is malformed, or a member has an unexpected name or is not a
            plain file. A sparse one could be larger than the archive.
    """
    try:
        with ExitStack() as stack:
            reader = _LimitedReader(stack.enter_context(file.open()))
            archive = stack.enter_context(
                tarfile.open(fileobj=cast("IO[bytes]", reader), mode="r|")
            )
            for member in archive:
                reader.remaining_bytes = member.size + TAR_HEADER_BYTES_MAX
                is_valid = member.isreg() and not member.issparse() and is_expected(member.name)
                content = archive.extractfile(member) if is_valid else None
                if content is None:
                    raise BackupDamaged(f"unexpected archive member {member.name[:100]!a}")
                yield member, content
    except tarfile.TarError:
        raise BackupDamaged(_NOT_AN_ARCHIVE) from None


def extract_member(content: IO[bytes], path: Path) -> None:
    """Write a member durably to a private file. Raises Unavailable."""
    make_directory(path.parent)
    with atomic_writer(path, mode=0o600) as target:
        shutil.copyfileobj(content, target)


class _LimitedReader:
    """Limits how much `tarfile` reads, because it loads extended headers of any size into memory.

    Attributes:
        remaining_bytes: How much more may be read. The caller resets it for each member.
    """

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream
        self.remaining_bytes = TAR_HEADER_BYTES_MAX

    def read(self, size: int) -> bytes:
        self.remaining_bytes -= size
        if self.remaining_bytes < 0:
            raise BackupDamaged(_NOT_AN_ARCHIVE)
        return self._stream.read(size)
