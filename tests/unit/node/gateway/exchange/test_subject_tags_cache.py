"""The cache of tag keys reads the vault once, and never outlives a key."""

from unittest.mock import Mock

from ledger.vrf import VrfKey
from node.gateway.exchange.subject_tags import TagKeys

SEED = bytes(range(32))
PUBLIC_KEY = VrfKey(SEED).public_key


def test_key_is_cached_until_the_cache_is_cleared() -> None:
    vault = Mock()
    vault.subjects.get_tag_key.side_effect = [None, SEED, None]
    keys = TagKeys(node=Mock(), author=Mock(), vault=vault, copies=Mock(), depositor=Mock())
    assert keys.load_stored(PUBLIC_KEY) is None
    key = keys.load_stored(PUBLIC_KEY)
    assert key is not None and keys.load_stored(PUBLIC_KEY) is key
    keys.clear_cache()
    assert keys.load_stored(PUBLIC_KEY) is None


def test_key_that_is_destroyed_while_it_is_read_is_not_cached() -> None:
    vault = Mock()
    keys = TagKeys(node=Mock(), author=Mock(), vault=vault, copies=Mock(), depositor=Mock())

    def read_and_destroy(_: bytes) -> bytes:
        vault.subjects.get_tag_key = Mock(return_value=None)
        keys.clear_cache()
        return SEED

    vault.subjects.get_tag_key = read_and_destroy
    assert keys.load_stored(PUBLIC_KEY) is not None
    assert keys.load_stored(PUBLIC_KEY) is None
