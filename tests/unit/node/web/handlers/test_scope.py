"""`scope`: which grants a token may use."""

from types import SimpleNamespace
from typing import Any

import pytest

from node.web.handlers.problems import Problem
from node.web.handlers.scope import check_may_use
from node.web.tokens import Token
from unit.contracts.harness import grant_request


def test_application_cannot_use_grant_of_namesake_in_another_department() -> None:
    token = Token("parking", "app", "", 0)
    request = grant_request(applications=("parking",))
    grant: Any = SimpleNamespace(consumer="housing", request=request)
    check_may_use("housing", token, grant)
    with pytest.raises(Problem) as refused:
        check_may_use("transport", token, grant)
    assert refused.value.code == "application-not-granted"
