"""`?consistent=true` waits for an election, but not for a majority that is lost."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from node.web.handlers.problems import Problem
from node.web.http import parameters


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Mock:
    node = Mock(cut_off_reason=None, read_barrier=AsyncMock(return_value=None))
    node.config.http.wait_timeout_ms = 60_000
    node.events.stopping = False
    monkeypatch.setattr(parameters, "get_department", lambda _: Mock(node=node))
    return node


def read() -> None:
    asyncio.run(parameters.consistent_read(Mock(), Mock(), consistent=True))


def test_read_waits_for_the_next_leader(node: Mock) -> None:
    node.read_barrier.side_effect = [None, None, 7]
    read()
    assert node.read_barrier.await_count == 3


def test_read_fails_at_the_timeout(node: Mock) -> None:
    node.config.http.wait_timeout_ms = 250
    with pytest.raises(Problem, match="no leader confirmed"):
        read()


@pytest.mark.parametrize("state", [{"cut_off_reason": "no quorum"}, {"events.stopping": True}])
def test_read_is_not_repeated_if_no_leader_is_expected(
    node: Mock, state: dict[str, object]
) -> None:
    node.configure_mock(**state)
    with pytest.raises(Problem, match="no leader confirmed"):
        read()
    assert node.read_barrier.await_count == 1
