"""Modules that have moved answer to their former names, as operators' scripts import them."""

from importlib import import_module

import pytest

import node


@pytest.mark.parametrize(("former", "now"), node._MOVED.items())
def test_a_module_answers_to_its_former_name(former: str, now: str) -> None:
    module = import_module(former)
    assert module is import_module(now)
    assert module.__name__ == now


def test_any_other_name_is_unknown() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"node\.nothing"):
        import_module("node.nothing")
