"""The commands for many grants refuse unclear selections, and cope with an earlier node."""

from datetime import UTC
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result

from cli.main import main
from node.web.handlers.serializers import grant_view
from unit.contracts.builders import amendment
from unit.contracts.harness import Scenario


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A client of a node that states neither marks, ends nor the last use."""
    scenario = Scenario()
    scenario.accept(amendment(scenario))
    view = grant_view(scenario.state, scenario.grant(), time_ms=scenario.time_ms)  # type: ignore[arg-type]
    item = view.model_dump(mode="json")
    del item["end_ms"], item["last_used_ms"], item["pending"]["change"]
    client = Mock(zone=UTC)
    client.pages.return_value = [item]
    client.get.return_value = {"department": item["consumer"]}
    for module in ("cli.grant", "cli.grant_renewal"):
        monkeypatch.setattr(f"{module}.connect", lambda *_: client)
    return client


def run(line: str) -> Result:
    words = ["grant", *line.split(), "--url", "http://node", "--token", "cct_x"]
    return CliRunner().invoke(main, words, catch_exceptions=False)


@pytest.mark.parametrize(
    "line",
    [
        "renew --days 30",  # as with an empty shell variable in place of the IDs
        "renew --all",
        "renew --all --days 30 --until 2030-01-01",
        "renew 0123abcd --provider registry --days 30",
        "approve-renewals 0123abcd --consumer housing",
    ],
)
def test_unclear_selection_is_a_usage_error(client: Any, line: str) -> None:
    assert run(f"{line} --yes").exit_code == 2
    client.post.assert_not_called()


@pytest.mark.parametrize("line", ["renew --all --days 30", "approve-renewals"])
def test_earlier_node_is_not_asked_to_sign(client: Any, line: str) -> None:
    result = run(f"{line} --yes")
    assert result.exit_code == 3 and "earlier release" in result.stderr
    client.post.assert_not_called()


@pytest.mark.usefixtures("client")
def test_list_claims_nothing_that_an_earlier_node_does_not_state() -> None:
    output = run("list").stdout
    assert output.count("unknown") == 2 and "never" not in output
