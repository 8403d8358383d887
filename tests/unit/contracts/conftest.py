"""Ledger fixtures for the contract tests. Each is verified on teardown."""

from collections.abc import Iterator

import pytest

from unit.contracts.harness import Ledger, Scenario


@pytest.fixture
def ledger() -> Iterator[Ledger]:
    """A ledger at genesis."""
    instance = Ledger()
    yield instance
    instance.verify()


@pytest.fixture
def scenario() -> Iterator[Scenario]:
    """A ledger with a dataset and an approved grant."""
    instance = Scenario()
    yield instance
    instance.verify()
