"""A sealed copy returns its tags, and its size reveals nothing that the receipt does not."""

import os

from hypothesis import given
from hypothesis import strategies as st

from contracts.exchanges import Receipt, group_tags
from contracts.usage_index_proofs import OpenedTags
from node.gateway.exchange.sealed_copies.sealing import (
    create_cipher,
    fits_receipt,
    seal_tags,
    unseal_tags,
)

CIPHER = create_cipher(bytes(32))
FIELDS, EXTRA = ("born", "name", "spouse_name"), ("changed", "id_number")
NAMES = st.sets(st.sampled_from(FIELDS + EXTRA))
TAGS = st.binary(min_size=32, max_size=32)


def build_receipt(subjects):
    return Receipt(*[bytes(32)] * 4, 10, 10_000, subjects, os.urandom(32))


def seal(receipt, groups=(), named=(), fields=FIELDS):
    opening = OpenedTags(bytes(32), groups)
    return seal_tags(CIPHER, receipt, opening, named, fields=fields, extra_fields=EXTRA)


@given(st.dictionaries(TAGS, NAMES, max_size=10), st.data())
def test_any_tags_come_back_from_a_copy_of_the_same_size(subjects, data):
    named = {tag: data.draw(NAMES) for tag in subjects if data.draw(st.booleans())}
    receipt, groups = build_receipt(10), group_tags(subjects, named)
    parts = seal(receipt, groups, list(named))
    opening, named_tags = unseal_tags(CIPHER, receipt, parts, fields=FIELDS)
    assert (opening.groups, named_tags) == (groups, tuple(sorted(named)))
    assert list(map(len, parts)) == list(map(len, seal(receipt)))
    assert not any(tag in parts[0] for tag in subjects)


def test_copy_opens_only_whole_and_for_its_receipt_and_key():
    receipt = build_receipt(10_000)
    parts = seal(receipt)
    assert len(parts) == 3 and unseal_tags(CIPHER, receipt, parts, fields=FIELDS)
    for spoiled in ([], parts[:-1], parts[::-1]):
        assert unseal_tags(CIPHER, receipt, spoiled, fields=FIELDS) is None
    assert unseal_tags(CIPHER, build_receipt(10_000), parts, fields=FIELDS) is None
    assert unseal_tags(create_cipher(os.urandom(32)), receipt, parts, fields=FIELDS) is None


def test_holder_has_room_for_the_largest_copy():
    fields = [f"field_{number}" for number in range(100)]
    for subjects in (10, 100_000):
        receipt = build_receipt(subjects)
        parts = seal(receipt, fields=fields)
        assert parts and all(fits_receipt(receipt, 100, *each) for each in enumerate(parts))
    assert seal(build_receipt(200_000)) and seal(build_receipt(500_000)) == []
