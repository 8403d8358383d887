"""What an application is told when a source is slow, hangs up, or refuses the connection."""

import threading
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from support.service_application import NAMED, Application, run_application
from support.services import Reply

from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.sources.base import SourceUnavailable
from node.gateway.sources.service import ServiceSource

pytestmark = pytest.mark.slow


def get_source(app: Application) -> ServiceSource:
    source = app.pair.provider.sources.for_dataset("persons")
    assert isinstance(source, ServiceSource)
    return source


async def get_problem(app: Application, method: str, status: int, code: str) -> Any:
    response = await app.call(method)
    assert (response.status_code, response.headers["Concordat-Error"]) == (status, code)
    assert "127.0.0.1" not in response.text and NAMED not in response.text
    return response.json()


async def service_times_out(app: Application) -> None:
    finished = threading.Event()
    app.service.respond = lambda _: None if finished.wait(50) else Reply()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(get_source(app), "timeout_s", 0.2)
        read = await get_problem(app, "GET", 504, "source-timeout")
        write = await get_problem(app, "PUT", 502, "write-unknown")
    finished.set()
    for expected in ("200 ms", "operator", "`timeout_ms`", "`systemctl reload concordat`"):
        assert expected in read["detail"] and expected in write["detail"]


async def service_hangs_up(app: Application) -> None:
    app.set_reply(Reply(b"{", headers={"Content-Length": "9"}))
    assert "closed" in (await get_problem(app, "GET", 502, "source-interrupted"))["title"]
    assert "closed" in (await get_problem(app, "PUT", 410, "write-completed"))["detail"]


async def service_refuses_the_connection(app: Application) -> None:
    client = get_source(app)._client
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(client, "origin", client.origin.copy_with(port=1))
        for method in ("GET", "PUT"):
            problem = await get_problem(app, method, 502, "source-unavailable")
            assert "refused" in problem["detail"]


async def table_times_out(app: Application) -> None:
    table = app.pair.provider.sources.for_dataset("residents")
    error = SourceUnavailable("db.internal is slow", cause="timeout")
    with pytest.MonkeyPatch.context() as patch, pytest.raises(ExchangeRefused) as refused:
        patch.setattr(table, "stream", Mock(side_effect=error))
        await app.pair.exchange({"id_number": NAMED})
    assert refused.value.code == "source-timeout"
    assert "limits.source_timeout_ms" in refused.value.detail
    assert "raise" not in refused.value.detail
    assert "db.internal" not in refused.value.detail


def test_each_failure_is_reported_as_what_it_is(tmp_path: Path) -> None:
    run_application(
        tmp_path,
        service_times_out,
        service_hangs_up,
        service_refuses_the_connection,
        table_times_out,
    )
