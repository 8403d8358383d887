"""The contact page shows an address whole or not at all."""

import pytest

from node.web.console.views.my_data_contacts import find_addresses


@pytest.mark.parametrize(
    "address",
    [
        "dpo@city.example",
        "datenschutz.müller@stadt.example",
        "o'brien@city.example",
        "https://stadt.example/anträge/löschung",
        "https://city.example:8443/form?topic=privacy",
    ],
)
@pytest.mark.parametrize(
    "sentence", ["Write to {}.", "Contact ({}), or call", "请致信{}。", "<{}>"]
)
def test_address_is_found_whole(address: str, sentence: str) -> None:
    assert find_addresses(sentence.format(address)) == [address]


@pytest.mark.parametrize(
    "text",
    [
        "postgres://reader:secret@db.city.example/residents",
        "https://reader:secret@db.city.example:8443/api",
        "javascript:alert(1)//a@city.example",
        f"{'a' * 65}@city.example",
    ],
)
def test_part_of_another_word_is_not_an_address(text: str) -> None:
    assert find_addresses(text) == []


def test_label_before_an_address_is_ignored() -> None:
    text = "Email:dpo@city.example mailto:office@city.example Form:https://city.example/dpo"
    expected = ["dpo@city.example", "office@city.example", "https://city.example/dpo"]
    assert find_addresses(text) == expected
