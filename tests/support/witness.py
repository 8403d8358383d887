"""A minimal witness for one log (c2sp.org/tlog-witness), served on the loopback interface."""

import base64
import hashlib
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from typing import Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from ledger.proofs import check_consistency
from ledger.types import TreeSize


class FakeWitness:
    """Cosigns checkpoints that extend the last one it cosigned. Use it as a context manager.

    A request with an invalid log signature or consistency proof raises in the server thread, so
    the client gets no response.

    Attributes:
        statuses: HTTP status of each response so far.
    """

    name = "witness.example/w1"

    def __init__(self, log_key: str) -> None:
        """Trust one log, given by its verifier key (c2sp.org/signed-note)."""
        self._origin, _, encoded = log_key.split("+", 2)
        self._log_key = Ed25519PublicKey.from_public_bytes(base64.b64decode(encoded)[1:])
        self._key = Ed25519PrivateKey.generate()
        typed_key = b"\x04" + self._key.public_key().public_bytes_raw()
        self._key_id = hashlib.sha256(self.name.encode() + b"\n" + typed_key).digest()[:4]
        self._size, self._root = 0, b""
        self.verifier_key = f"{self.name}+{self._key_id.hex()}+{_base64(typed_key)}"
        self.statuses: list[int] = []
        witness = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                assert self.path == "/add-checkpoint"
                request = self.rfile.read(int(self.headers["Content-Length"]))
                status, body = witness._add_checkpoint(request.decode())
                witness.statuses.append(status)
                self.send_response(status)
                self.end_headers()
                self.wfile.write(body.encode())

        self._server = HTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> Self:
        Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def verify(self, note: bytes) -> None:
        """Check that a signed note carries this witness's cosignature."""
        text, signature = _signed_by(self.name, note.decode())
        message = _cosigned_message(text, int.from_bytes(signature[:8], "big"))
        self._key.public_key().verify(signature[8:], message)

    def _add_checkpoint(self, request: str) -> tuple[int, str]:
        head, _, note = request.partition("\n\n")
        old, *proof = head.split("\n")
        text, signature = _signed_by(self._origin, note)
        self._log_key.verify(signature, text.encode())
        if old != f"old {self._size}":
            return 409, f"{self._size}\n"
        lines = text.split("\n")
        size, root = int(lines[1]), base64.b64decode(lines[2])
        if self._size in (0, size):
            assert not proof and self._root in (b"", root)
        else:
            check_consistency(
                old_size=TreeSize(self._size),
                old_root=self._root,
                new_size=TreeSize(size),
                new_root=root,
                proof=[base64.b64decode(line) for line in proof],
            )
        self._size, self._root = size, root
        now_s = int(time.time())
        cosignature = now_s.to_bytes(8, "big") + self._key.sign(_cosigned_message(text, now_s))
        return 200, f"— {self.name} {_base64(self._key_id + cosignature)}\n"


def _signed_by(name: str, note: str) -> tuple[str, bytes]:
    """Return a note's text and the named key's signature, without the key id."""
    text, _, lines = note.rpartition("\n\n")
    (line,) = [line for line in lines.splitlines() if line.startswith(f"— {name} ")]
    return text + "\n", base64.b64decode(line.split(" ")[2])[4:]


def _cosigned_message(text: str, timestamp_s: int) -> bytes:
    return f"cosignature/v1\ntime {timestamp_s}\n{text}".encode()


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
