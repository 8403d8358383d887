"""The MAC at the end of a backup's plaintext."""

import hmac
import random
from io import BytesIO

import pyrage
import pytest

from node.admin.backup_key import AuthenticatedFile, BackupKey, seal_stream
from node.admin.recovery_key import RecoveryKey
from node.replication.credentials.backup_key import MAC_BYTES


@pytest.mark.parametrize("size", [0, 2**20 - MAC_BYTES, 2**20 - 1, 2**20, 2**21 + 5])
def test_mac_follows_specification_wherever_blocks_end(size: int) -> None:
    key, file = RecoveryKey.generate(), BytesIO()
    content = random.Random(size).randbytes(size)
    with seal_stream(file, BackupKey.derive(key)) as stream:
        stream.write(content)
    mac_key = hmac.digest(str(key.identity).encode(), b"concordat/backup/v1", "sha256")
    expected = content + hmac.digest(mac_key, content, "sha256")
    assert pyrage.decrypt(file.getvalue(), [key.identity]) == expected
    with AuthenticatedFile(file, key).open() as stream:
        assert b"".join(iter(lambda: stream.read(700_000), b"")) == expected
