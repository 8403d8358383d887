"""Creates an auditor's mirror for tests."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import parse_qs, urlparse

from audit.export import export_ledger
from audit.mirror import Mirror, sync_mirror
from ledger import store_keys
from ledger.codec import encode
from ledger.genesis import parse_genesis_file
from ledger.types import LeafIndex
from support.forged_ledgers import Branch, write_store

SYNC_TIMEOUT_S = 60


def create_mirror(
    source: str | Path,
    genesis_path: Path,
    directory: Path,
    *,
    token: str | None = None,
    height_min: int = 0,
) -> Path:
    """Sync the mirror in `directory` from a data directory, an export or a URL, and return it.

    Args:
        height_min: Sync again until the mirror has this block, which another node may have
            certified earlier than `source`.
    """
    genesis = parse_genesis_file(Path(genesis_path).read_bytes())
    deadline = time.monotonic() + SYNC_TIMEOUT_S
    while True:
        result = sync_mirror(directory, str(source), genesis=genesis, token=token, retry_now=True)
        assert not result.findings, result.findings
        with Mirror.open(directory) as mirror:
            if mirror.status.height >= height_min:
                return directory
        assert time.monotonic() < deadline, f"{source} does not serve block {height_min}"


def mirror_branch(branch: Branch, directory: Path) -> Path:
    """Create a mirror of a certified branch within `directory`, and return its path."""
    genesis_path = directory / "genesis.json"
    genesis_path.write_bytes(branch.genesis.to_json())
    return create_mirror(
        write_store(branch, directory / "data"), genesis_path, directory / "mirror"
    )


def write_export(branch: Branch, directory: Path) -> Path:
    """Write a branch as a ledger export, without verifying it."""
    for name, pieces in export_ledger(branch, branch.genesis):
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(b"".join(pieces))
    return directory


@contextmanager
def serve_branch(branch: Branch) -> Iterator[tuple[str, list[int]]]:
    """Run a fake node with three leaves per page. Yields its URL and the requested leaves."""
    asked: list[int] = []

    class Answers(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            query = parse_qs(urlparse(self.path).query)
            start, count = int(query["start"][0]), int(query["count"][0])
            pairs, index = [], start
            while index < start + min(count, 3):
                leaf = store_keys.leaf_key(LeafIndex(index))
                if leaf not in branch.values:
                    break
                asked.append(index)
                attached = store_keys.attached_key(LeafIndex(index))
                for key in (leaf, attached):
                    if key in branch.values:
                        pairs.append((key, branch.values[key]))
                index += 1
            if start == 0:
                pairs += branch.scan(store_keys.CERTIFICATE, b"d")
            body = encode(pairs)
            self.send_response(200)
            self.send_header("Concordat-Next", str(index))
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    server = HTTPServer(("127.0.0.1", 0), Answers)
    thread = Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}", asked
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
