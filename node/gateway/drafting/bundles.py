"""Turns a description in several files, or at a URL, into one file.

The ledger has the digest of that file, and nodes serve only that file. So a running node never
follows a reference, and neither do the clients that read the description from it.
"""

from dataclasses import dataclass, replace
from pathlib import Path

import httpx2

from common.tls import create_client_context
from node.gateway.drafting.interfaces import InvalidDescription, is_xml
from node.gateway.drafting.json_schemas import as_node, as_text, parse_document
from node.gateway.drafting.openapi_bundle import bundle_openapi
from node.gateway.drafting.references import (
    FileReader,
    FolderReader,
    OriginReader,
    UnusableReference,
)
from node.gateway.drafting.wsdl import get_title, parse_wsdl
from node.gateway.drafting.wsdl_bundle import bundle_wsdl

_ACCEPT = "application/vnd.oai.openapi+json, application/json, text/xml, */*;q=0.5"


@dataclass(frozen=True, slots=True)
class Bundle:
    """A description as one file.

    Attributes:
        title: The stem of the first file's name, or the title of a downloaded description.
        merged: The paths or URLs of the other files from which it has content.
        warnings: The references that were not followed, each with the reason.
        file: The file that already has exactly `data`, if there is one.
        url: Where it was downloaded, without credentials. Otherwise empty.
    """

    data: bytes
    title: str
    merged: tuple[str, ...]
    warnings: tuple[str, ...]
    file: Path | None = None
    url: str = ""

    def find_service_url(self, declared: str) -> str | None:
        """Return the service's URL, if it is on the server from which the description came.

        Args:
            declared: The URL in the description, which may be relative or empty.
        """
        if not self.url or "{" in declared:
            return None
        source = httpx2.URL(self.url)
        if source.query.lower() in (b"wsdl", b"singlewsdl"):
            return str(source.copy_with(query=None))
        try:
            url = source.join(declared or "/")
        except httpx2.InvalidURL, ValueError:
            return None
        if url.netloc != source.netloc:
            return None
        # Behind a proxy, servers often declare the wrong scheme.
        found = str(url.copy_with(scheme=source.scheme))
        return found if is_xml(self.data) else found.rstrip("/")


def load_bundle(source: str) -> Bundle:
    """Read the description at a path or an HTTP URL, with the files that it refers to. Blocks.

    Raises:
        InvalidDescription: The first file cannot be read, or the files exceed a limit.
    """
    if source.lower().startswith(("http://", "https://")):
        return _download(source)
    file = Path(source)
    bundle = _merge(FolderReader(file))
    return replace(bundle, title=file.stem, file=None if bundle.merged else file)


def _download(source: str) -> Bundle:
    try:
        given = httpx2.URL(source)
    except httpx2.InvalidURL as error:
        raise InvalidDescription(f"the URL is invalid: {error}", "Correct it.") from None
    url = str(given.copy_with(userinfo=b"", fragment=None))
    with httpx2.Client(
        auth=(given.username, given.password) if given.userinfo else None,
        headers={"Accept": _ACCEPT, "Accept-Encoding": "identity"},
        verify=create_client_context(),
        timeout=60,
        trust_env=False,
    ) as client:
        bundle = _merge(OriginReader(url, client))
    if is_xml(bundle.data):
        title = get_title(parse_wsdl(bundle.data))
    else:
        title = as_text(as_node(as_node(parse_document(bundle.data)).get("info")).get("title"))
    return replace(bundle, title=title or given.host, url=url)


def _merge(files: FileReader) -> Bundle:
    try:
        first = files.read(files.root)
    except UnusableReference as error:
        raise InvalidDescription(
            f"{files.root} cannot be read: {error}",
            "Pass the path or the URL of an OpenAPI or WSDL file.",
        ) from None
    data = bundle_wsdl(files) if is_xml(first) else bundle_openapi(files)
    return Bundle(data, "", tuple(sorted(files.used)), tuple(dict.fromkeys(files.warnings)))
