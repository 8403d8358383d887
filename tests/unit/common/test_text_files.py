"""Files that were mailed between operating systems are read as they were written."""

from pathlib import Path

import pytest
from concordat_client import TrustRoot, check_proof, encoding
from support.mailed_files import MAILINGS
from support.paths import VECTORS

from common.bounded_files import FileLimit, FileTooLarge
from common.text_files import read_text_file, read_text_lines
from common.tokens import read_token
from ledger.genesis import parse_genesis_file
from ledger.text_files import normalize_text

PROOFS = VECTORS / "proofs"
TEXT = '{\n "title": "旅游卡\\r\\n"\n}\n\n— signature\n'.encode()


@pytest.mark.parametrize("mailing", MAILINGS)
def test_mailed_file_is_restored(mailing: str, tmp_path: Path) -> None:
    def mail(data: bytes, name: str = "file") -> Path:
        (tmp_path / name).write_bytes(MAILINGS[mailing](data))
        return tmp_path / name

    assert (
        read_text_file(mail(TEXT), FileLimit("a text", len(TEXT)))
        == encoding.read_text_file(mail(TEXT))
        == TEXT
    )
    with mail(TEXT).open("rb") as file:
        for _ in range(2):
            assert b"".join(read_text_lines(file, line_length_max=99)).rstrip() == TEXT.rstrip()
    assert read_token(f"@{mail(b'cct_x')}") == "cct_x"
    genesis = (PROOFS / "genesis.json").read_bytes()
    assert parse_genesis_file(mail(genesis).read_bytes()).to_json() == genesis
    proof = mail((PROOFS / "receipt.json").read_bytes(), "proof")
    assert check_proof(proof, TrustRoot(mail(genesis))).kind == "receipt"


@pytest.mark.parametrize("data", [b" a\n", b"a \n", b"a\rb\n", b"a\n\nb\n", b"\xffa", b"\xff\xfea"])
def test_other_changes_are_kept(data: bytes) -> None:
    assert normalize_text(data) == encoding.read_text_file(data) == data


def test_oversized_file_is_not_truncated_to_a_valid_one(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"a" + b"\n" * 99 + b"b")
    with pytest.raises(
        FileTooLarge, match="file: it is larger than 10 bytes, the limit for a text"
    ):
        read_text_file(tmp_path / "file", FileLimit("a text", 10))
