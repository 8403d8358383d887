"""Verifies a ledger export with an independent implementation that shares no code with Concordat.

It is based only on C2SP tlog-tiles, tlog-checkpoint, signed-note and tlog-cosignature, RFC 6962 and
docs/reference/formats.md, and uses hashlib, json, base64, `msgpack` and `cryptography`. It rebuilds
the tree from the leaves, compares every tile, checks links, sizes, roots and record signatures, and
counts the voters that signed the checkpoint. It also checks each attachment and certificate.
"""

import base64
import hashlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey


class VerificationError(Exception):
    """The export is not a valid ledger for its genesis."""


def require(condition: bool, what: str) -> None:
    if not condition:
        raise VerificationError(what)


def digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def verify_signature(key: bytes, message: bytes, signature: bytes) -> None:
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except InvalidSignature, ValueError:
        raise VerificationError("signature") from None


def merkle_root(hashes: list[bytes]) -> bytes:
    """Compute the Merkle tree hash as defined in RFC 6962 §2.1."""
    if len(hashes) == 1:
        return hashes[0]
    left = 1
    while left * 2 < len(hashes):
        left *= 2
    return digest(b"\x01" + merkle_root(hashes[:left]) + merkle_root(hashes[left:]))


def tile_path(index: int) -> str:
    groups = [f"{index % 1000:03d}"]
    while index := index // 1000:
        groups.insert(0, f"x{index % 1000:03d}")
    return "/".join(groups)


def read_tiles(folder: Path, kind: str, count: int) -> list[bytes]:
    """Read the tiles that contain `count` entries, 256 per tile. The last may be partial."""
    names = [f"{tile_path(at)}" for at in range(count // 256)]
    if count % 256:
        names.append(f"{tile_path(count // 256)}.p/{count % 256}")
    return [(folder / "tile" / kind / name).read_bytes() for name in names]


def read_leaves(folder: Path, size: int) -> list[bytes]:
    leaves = []
    for bundle in read_tiles(folder, "entries", size):
        while bundle:
            end = 2 + int.from_bytes(bundle[:2], "big")
            leaves.append(bundle[2:end])
            bundle = bundle[end:]
    require(len(leaves) == size, "number of entries")
    return leaves


def read_attachments(folder: Path, size: int) -> list[bytes | None]:
    attachments: list[bytes | None] = []
    for bundle in read_tiles(folder, "attachments", size):
        width = min(256, size - len(attachments))
        offset = 4 * width
        for at in range(width):
            length = int.from_bytes(bundle[4 * at : 4 * at + 4], "big")
            if length == 0xFFFFFFFF:
                attachments.append(None)
            else:
                attachments.append(bundle[offset : offset + length])
                offset += length
        require(offset == len(bundle), "length of an attachment bundle")
    return attachments


def check_attachment(reference: list[Any], data: bytes) -> None:
    form, expected, count, size = reference
    if form == "items":
        hashes = [digest(b"\x00" + item) for item in msgpack.unpackb(data)]
        require((merkle_root(hashes), len(hashes), len(data)) == (expected, count, size), "items")
    else:
        require((digest(data), 1, len(data)) == (expected, count, size), "document")


def read_certificates(folder: Path, last_height: int) -> Iterator[str]:
    """Yield each certificate in the certificate file as a signed note."""
    data, previous = (folder / "certificates" / str(last_height)).read_bytes(), 0
    while data:
        end = 12 + int.from_bytes(data[8:12], "big")
        ledger_id, height, size, root, signers = msgpack.unpackb(data[12:end])
        require(previous < height == int.from_bytes(data[:8], "big"), "certificate's height")
        origin = f"concordat/{ledger_id.hex()}"
        note = f"{origin}\n{size}\n{base64.b64encode(root).decode()}\nheight {height}\n\n"
        for node_id, time, signature in signers:
            name = f"{origin}/{node_id.hex()}"
            key_id = digest(name.encode() + b"\n\x04" + node_id)[:4]
            raw = key_id + time.to_bytes(8, "big") + signature
            note += f"\u2014 {name} {base64.b64encode(raw).decode()}\n"
        yield note
        data, previous = data[end:], height
    require(previous == last_height, "the last certificate")


def check_tiles(folder: Path, hashes: list[bytes]) -> None:
    level = 0
    while hashes:
        require(b"".join(read_tiles(folder, str(level), len(hashes))) == b"".join(hashes), "tile")
        full = len(hashes) // 256
        hashes = [merkle_root(hashes[256 * at : 256 * at + 256]) for at in range(full)]
        level += 1


def check_note(
    note: str, ledger_id: bytes, voters: set[bytes], byzantine_voters: int
) -> tuple[int, int, bytes]:
    """Verify that a quorum cosigned a checkpoint, and return its height, size and root."""
    text, _, lines = note.partition("\n\n")
    origin, size, root, height = text.split("\n")
    require(origin == f"concordat/{ledger_id.hex()}" and height.startswith("height "), "origin")
    signers = set()
    for line in lines.strip().split("\n"):
        dash, name, encoded = line.split(" ")
        raw = base64.b64decode(encoded, validate=True)
        node_id = bytes.fromhex(name.rpartition("/")[2])
        require(dash == "\u2014" and name == f"{origin}/{node_id.hex()}", "key name")
        require(raw[:4] == digest(name.encode() + b"\n\x04" + node_id)[:4], "key id")
        time = int.from_bytes(raw[4:12], "big")
        verify_signature(node_id, f"cosignature/v1\ntime {time}\n{text}\n".encode(), raw[12:])
        signers.add(node_id)
    require(2 * len(signers & voters) > len(voters) + byzantine_voters, "too few signatures")
    return int(height.removeprefix("height ")), int(size), base64.b64decode(root)


def check_export(folder: Path) -> dict[str, int]:
    """Verify everything except contract rules, and return the number of records per kind."""
    genesis = base64.b64decode(json.loads((folder / "genesis.json").read_text())["genesis"])
    ledger_id = digest(genesis)
    _, _, _, departments, voters, settings, _, _, _ = msgpack.unpackb(genesis)
    keys = {key: name for name, _, record_keys, *_ in departments for key, _ in record_keys}
    note = (folder / "checkpoint").read_text(encoding="utf-8")
    byzantine_voters = dict(settings).get("byzantine-voters", 0)
    height, size, root = check_note(note, ledger_id, set(voters), byzantine_voters)
    leaves = read_leaves(folder, size)
    hashes = [digest(b"\x00" + leaf) for leaf in leaves]
    require(merkle_root(hashes) == root, "root")
    check_tiles(folder, hashes)
    for note in read_certificates(folder, height):
        _, old_size, old_root = check_note(note, ledger_id, set(voters), byzantine_voters)
        require(merkle_root(hashes[:old_size]) == old_root, "certificate's root")
    attachments = read_attachments(folder, size)
    counts: dict[str, int] = {}
    previous, blocks, first = ledger_id, 0, 0
    for index, leaf in enumerate(leaves):
        tag, *rest = msgpack.unpackb(leaf)
        if tag == 1:
            header, signature = rest
            _, ledger, kind, department, _, key, *_, reference = msgpack.unpackb(header)
            require(ledger == ledger_id and keys.get(key) == department, "record")
            verify_signature(key, b"concordat/record/v1\x00" + ledger_id + header, signature)
            counts[kind] = counts.get(kind, 0) + 1
            if (attachment := attachments[index]) is not None:
                check_attachment(reference, attachment)
                counts["attachments"] = counts.get("attachments", 0) + 1
            continue
        blocks += 1
        _, ledger, number, link, _, _, _, before, before_root, _, _, records = rest
        require((ledger, number, link) == (ledger_id, blocks, previous), "link")
        require((before, records) == (first, index - first), "block's records")
        require(first == 0 or before_root == merkle_root(hashes[:first]), "block's root")
        previous, first = digest(leaf), index + 1
    require((blocks, first) == (height, size), "the last block")
    return counts
