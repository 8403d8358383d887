"""`field_types`: the types of columns."""

import pytest

from node.gateway.drafting.field_types import infer_type


@pytest.mark.parametrize(
    ("name", "cells", "kind"),
    [
        ("id_number", "990101199003070011 990101199003070033", "text"),
        ("postcode", "80331 10115", "text"),
        ("PLZ", "80331", "text"),
        ("customerId", "1 22", "text"),
        ("行政区划代码", "110101", "text"),
        ("a", "+49891234", "text"),
        ("a", "1067 01067", "text"),
        ("a", "38001010001 49002020002", "text"),
        ("a", "12E3 4E5", "text"),
        ("a", "", "text"),
        ("a", "00006947 27082440", "text"),
        ("number_of_children", "0 2", "integer"),
        ("人口", "120000000 340000000", "integer"),
        ("a", "-3 2024", "integer"),
        ("a", "0.5 2", "decimal"),
        ("a", "1.234,5 0,5", "decimal"),
        ("a", "31.01.2024", "date"),
        ("a", "2024-01-31T09:30", "timestamp"),
        ("a", "true FALSE", "boolean"),
    ],
)
def test_codes_are_text_and_quantities_are_numbers(name: str, cells: str, kind: str) -> None:
    assert infer_type(name, cells.split()) == kind
