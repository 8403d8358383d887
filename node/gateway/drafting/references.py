"""Reads the files that a service's description refers to, from its folder or from its server.

A description is not trusted, and what it refers to is published to every member. So a reader never
leaves the description's folder or origin, and its callers use a file only if its content is part
of a description.
"""

import os
import time
from abc import ABC, abstractmethod
from pathlib import Path
from urllib.parse import unquote, urlsplit

import httpx2

from common.bounded_files import FileLimit
from common.ca_bundle import describe_tls_failure
from common.paths import is_regular_file
from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.sources.service import DESCRIPTION_BYTES_MAX

FILES_MAX = 5_000
"""Maximum number of files of one description."""

DOWNLOAD_TIMEOUT_S = 120.0
"""Time after which the download of all files is abandoned."""

REDIRECTS_MAX = 5

DESCRIPTION_FILE = FileLimit(
    "a service's description", DESCRIPTION_BYTES_MAX, "Publish a file with fewer operations."
)


class UnusableReference(Exception):
    """A reference is not followed. The message says why and what to do, and quotes no content."""


class FileReader(ABC):
    """The files of one description. A location is the path or URL that identifies a file.

    Attributes:
        root: The location of the description itself.
        used: The other locations from which something was merged.
        warnings: The references that were not followed.
    """

    def __init__(self, root: str) -> None:
        self.root = root
        self.used: set[str] = set()
        self.warnings: list[str] = []
        self._files: dict[str, bytes | UnusableReference] = {}
        self._missing: set[str] = set()
        self._remaining_bytes = DESCRIPTION_BYTES_MAX

    @abstractmethod
    def locate(self, reference: str, base: str) -> str:
        """Resolve a reference, without a fragment, in the file `base`. Raises UnusableReference."""

    @abstractmethod
    def _load(self, location: str, bytes_max: int) -> bytes:
        """Return a file, or stop after more than `bytes_max` bytes. Raises UnusableReference."""

    def read(self, location: str) -> bytes:
        """Return the content of a file, which is loaded only once.

        Raises:
            UnusableReference: It cannot be read.
            InvalidDescription: The files are too many, or too large together.
        """
        if location not in self._files:
            try:
                data = self._files[location] = self._load(location, self._remaining_bytes)
                self._remaining_bytes -= len(data)
            except UnusableReference as error:
                self._files[location] = error
        self._check_limits()
        result = self._files[location]
        if isinstance(result, UnusableReference):
            raise UnusableReference(*result.args)
        return result

    def warn(self, reference: str, error: UnusableReference) -> None:
        """Record that a reference was not followed. Raises InvalidDescription."""
        self.warnings.append(f"{reference} was not read: {error}")
        self._missing.add(reference.partition("#")[0])
        self._check_limits()

    def _check_limits(self) -> None:
        if self._remaining_bytes < 0 or max(len(self._files), len(self._missing)) > FILES_MAX:
            raise InvalidDescription(
                f"the description is larger than {DESCRIPTION_BYTES_MAX // 2**20} MiB, "
                f"or has more than {FILES_MAX} files",
                "Publish a description with fewer operations.",
            )


class FolderReader(FileReader):
    """Reads regular files in the folder of a description, and below it."""

    def __init__(self, file: Path) -> None:
        self._folder = file.parent.resolve()
        # A steward allows a wider folder by publishing a symbolic link from there.
        target = Path(os.path.realpath(file))
        is_below = target.is_relative_to(self._folder)
        super().__init__(str(target if is_below else self._folder / file.name))

    def locate(self, reference: str, base: str) -> str:
        """Resolve a relative path. A URL stands for the file that is named like its end."""
        try:
            url = urlsplit(reference.replace("\\", "/"))
            if url.scheme in ("http", "https"):
                return self._find_copy(unquote(url.path), Path(base).parent)
            relative = Path(unquote(url.path))
            path = (Path(base).parent / relative).resolve()
            is_absolute = url.scheme or url.netloc or relative.is_absolute()
            if is_absolute or not path.is_relative_to(self._folder):
                raise UnusableReference(
                    "only relative paths within the description's folder are followed; "
                    "correct it, or publish a link to the description from a folder that has both"
                )
            if not is_regular_file(path):
                raise UnusableReference(f"there is no such file; save it as {path}")
        except OSError, ValueError, RuntimeError:  # RuntimeError: a loop of symbolic links
            raise UnusableReference("it is not a usable path; correct the reference") from None
        return str(path)

    def _find_copy(self, url_path: str, neighbours: Path) -> str:
        segments = [each for each in url_path.split("/") if each][-16:]
        for start in range(len(segments)):
            tail = "/".join(segments[start:])
            for candidate in (self._folder / tail, neighbours / tail, self._folder / f"{tail}.xsd"):
                path = candidate.resolve()
                if (
                    path.is_relative_to(self._folder)
                    and is_regular_file(path)
                    and str(path) != self.root
                ):
                    return str(path)
        raise UnusableReference(
            f"save it in {self._folder}, or pass the description's URL if that server has both"
        )

    def _load(self, location: str, bytes_max: int) -> bytes:
        try:
            with Path(location).open("rb") as file:
                return file.read(bytes_max + 1)
        except OSError as error:
            raise UnusableReference(f"{error.strerror}; check its path and permissions") from None


class OriginReader(FileReader):
    """Downloads files that have the scheme, host and port of a description's URL."""

    def __init__(self, url: str, client: httpx2.Client) -> None:
        super().__init__(url)
        self._client = client
        self._redirects: dict[str, str] = {}
        self._deadline_s = time.monotonic() + DOWNLOAD_TIMEOUT_S

    def locate(self, reference: str, base: str) -> str:
        """Resolve a URL reference (RFC 3986 §5)."""
        try:
            url = httpx2.URL(self._redirects.get(base, base)).join(reference)
        except httpx2.InvalidURL, ValueError:
            raise UnusableReference("it is not a valid URL; correct the reference") from None
        root = httpx2.URL(self.root)
        if (url.scheme, url.host, url.port) != (root.scheme, root.host, root.port):
            raise UnusableReference(
                f"it is on another server, {url.scheme}://{url.netloc.decode()}; "
                "save all files in one folder, and publish them from there"
            )
        return str(url)

    def _load(self, location: str, bytes_max: int) -> bytes:
        url = location
        try:
            for _ in range(REDIRECTS_MAX + 1):
                self._check_deadline()
                with self._client.stream("GET", url, follow_redirects=False) as response:
                    if not response.has_redirect_location:
                        return self._read_body(response, bytes_max)
                    url = self._redirects[location] = self.locate(response.headers["location"], url)
        except httpx2.HTTPError as error:
            reason = describe_tls_failure(error) or f"the download failed ({error})"
            raise UnusableReference(reason) from None
        raise UnusableReference("it is redirected too often; check the URL")

    def _read_body(self, response: httpx2.Response, bytes_max: int) -> bytes:
        if not response.is_success:
            raise UnusableReference(f"the server returned {response.status_code}; check the URL")
        body = bytearray()
        for piece in response.iter_bytes():
            self._check_deadline()
            body += piece
            if len(body) > bytes_max:
                break
        return bytes(body)

    def _check_deadline(self) -> None:
        if time.monotonic() > self._deadline_s:
            raise InvalidDescription(
                f"the description was not downloaded within {DOWNLOAD_TIMEOUT_S:.0f} seconds",
                "Save its files in one folder, and publish them from there.",
            )
