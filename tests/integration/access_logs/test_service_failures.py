"""My data says no more about a service call's result than the caller has reported."""

from pathlib import Path

import lxml.html
import pytest
from support import services
from support.node_pair import Pair
from support.pair_servers import add_token, serve
from support.residents import ADA
from support.service_pair import run_with_service
from support.services import RegistryService, Reply
from support.subject_portal import Browsers, enable_portal
from support.usage_indexes import EVERY_SECOND, publish_index

from node.web.console.subject_sessions import StoredPeriod
from node.web.handlers.schemas.my_data import AccessLogView

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling")]


def test_error_is_not_called_data_and_a_silent_write_is_not_called_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    to_view = StoredPeriod.to_view

    def as_unanswered_write(stored: StoredPeriod) -> AccessLogView:
        log = to_view(stored)
        for entry in log.entries:
            entry.mode, entry.outcome = "write", "failed"
        return log

    async def scenario(pair: Pair, service: RegistryService) -> None:
        await enable_portal(pair)
        await services.grant_service(pair.provider, pair.consumer, ["get_person"])
        service.respond = lambda _: Reply({}, status=503)
        async with serve(pair, add_token(pair)) as http:
            response = await http.get(f"/v1/services/registry/persons/persons/{ADA}")
            assert response.status_code == 503
        await publish_index(pair)

        async with Browsers(pair, monkeypatch).sign_in(ADA) as browser:
            page = lxml.html.fromstring((await browser.get("/my-data")).text)
            [link] = page.xpath("//*[@class='accesses']/li[@data-receipts]//a/@href")
            details = (await browser.get(link)).text
            monkeypatch.setattr(StoredPeriod, "to_view", as_unanswered_write)
            write = lxml.html.fromstring((await browser.get("/my-data")).text)
        [marks] = write.find_class("marks")
        assert ("data received" in details, marks.text_content().strip()) == (
            False,
            "Outcome unknown",
        )
        assert "the service responded" in details

    run_with_service(tmp_path, scenario, settings=EVERY_SECOND)
