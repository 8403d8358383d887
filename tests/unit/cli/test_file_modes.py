"""A file that a command or the client creates is private, unless it is known to be public."""

import ast
import os
import re

import pytest
from concordat_client.downloads import Download
from support.paths import PROJECT

from cli.files import open_output_file
from cli.proof_files import write_new_file

CREATES_FILE = re.compile(
    r"""\bopen\(.*'[wax]b?\+?'|\.write_(text|bytes)\(|^os\.open\(.*O_CREAT|^shutil\.copy"""
    r"""|^(sqlite3|duckdb)\.connect\(|^(open_replacement|replace_file|write_atomically)\("""
    r"""|^click\.(File|open_file)\(.*'w|is_public=(?!is_public)|\.(save|savefig)\(.*path"""
)

PRIVATE_WRITERS = {"cli/files.py", "cli/proof_files.py", "client/concordat_client/downloads.py"}

WITHOUT_PERSONAL_DATA = {
    "audit/mirror/sync.py": "the ledger",
    "audit/mirror/tables.py": "tables of the ledger",
    "audit/monitor/nodes.py": "signed checkpoints",
    "audit/monitor/store.py": "findings about the ledger",
    "audit/sources/mirror_source.py": "a lock",
    "audit/sql/database.py": "tables of the ledger, and names of fields",
    "audit/verify/trusted_checkpoint.py": "a checkpoint",
    "cli/apply_save.py": "descriptions and requests on the ledger",
    "cli/audit/compare.py": "signed blocks",
    "cli/audit/export.py": "the ledger",
    "cli/audit/graph.py": "departments and datasets",
    "cli/audit/prove.py": "proofs other than bundles",
    "cli/audit/report.py": "figures from the ledger",
    "cli/consortium/genesis.py": "public keys",
    "cli/contexts.py": "the name of a context",
    "cli/database_source.py": "opened read-only",
    "cli/dataset.py": "a description for the ledger",
    "cli/service_source.py": "the review of an API's operations",
    "client/concordat_client/checkpoint_store.py": "a checkpoint",
}


def test_every_file_is_private_or_known_to_have_no_personal_data():
    """`concordat-node` needs no list, because it sets its umask."""
    writers = {
        str(path.relative_to(PROJECT))
        for package in ("audit", "cli", "client/concordat_client")
        for path in (PROJECT / package).rglob("*.py")
        for call in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(call, ast.Call)
        and CREATES_FILE.search(text := ast.unparse(call))
        and f"mode={0o600}" not in text
    }
    assert writers == PRIVATE_WRITERS | WITHOUT_PERSONAL_DATA.keys()


def write_output(path):
    with open_output_file(path) as file:
        file.write(b"Ada")


def download(path):
    with Download(path) as file:
        file.write(b"Ada")
        file.commit()


@pytest.fixture(autouse=True)
def common_umask():
    previous = os.umask(0o022)
    yield
    os.umask(previous)


@pytest.mark.parametrize("write", [write_output, download])
@pytest.mark.parametrize(
    ("old", "new"), [(None, 0o600), (0o644, 0o600), (0o666, 0o600), (0o640, 0o640), (0o400, 0o400)]
)
def test_only_a_mode_that_excludes_others_is_kept(tmp_path, write, old, new):
    path = tmp_path / "rows.csv"
    if old is not None:
        path.touch()
        path.chmod(old)
    write(path)
    assert path.read_bytes() == b"Ada" and path.stat().st_mode & 0o777 == new


@pytest.mark.parametrize(("options", "mode"), [({}, 0o600), ({"is_public": True}, 0o644)])
def test_new_file_is_private_by_default(tmp_path, options, mode):
    write_new_file(tmp_path / "bundle.json", b"Ada", **options)
    assert (tmp_path / "bundle.json").stat().st_mode & 0o777 == mode
