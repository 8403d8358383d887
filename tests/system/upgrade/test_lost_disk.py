"""A provider's disk is destroyed under load. It has no backup, only its recovery key."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from support import id_tokens
from support.interop_tools import PYTHONS
from support.requirements import needs_tool
from support.reverse_proxy import Proxy, run_haproxy
from support.write_load import wait_for

from system.upgrade.consortium import (
    BYSTANDER,
    CONSUMER,
    PERSON,
    PROVIDER,
    SECOND_CONSUMER,
    SECOND_PROVIDER,
)
from system.upgrade.installations import Installation
from system.upgrade.lookups import LookupLoad, run_application
from system.upgrade.lost_disk import PersonLoad, PortalConsortium

RULES_1_COMMIT = "d5938caccb98d16a33eeabbf2d47aad32811cb4b"
"""A commit without sealed copies, whose programs must keep working."""

RULES_1_ISSUER = {"person_claim": "number", "client_id": id_tokens.CLIENT_ID}


def now_ms():
    return time.time_ns() // 1_000_000


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_every_access_is_proven_after_the_loss_of_a_disk(tmp_path):
    (tmp_path / "venv").symlink_to(sys.prefix)
    city = PortalConsortium(tmp_path, Installation(tmp_path), has_second_nodes=False)
    with city.running(id_tokens.issuer_json()):
        load = PersonLoad(city)
        with load.running():
            load.wait_for_more(20)
            city[PROVIDER].kill()
        lost_ms = now_ms()
        city.replace_provider(city[PROVIDER].recovery_key)
        city.assert_all_proven(load.served, since_ms=lost_ms)


@pytest.mark.interop
@pytest.mark.timeout(1_200)
def test_accesses_from_before_the_vote_survive_too(tmp_path_factory):
    needs_tool("haproxy")
    old, new = (Installation(tmp_path_factory.mktemp(name)) for name in ("old", "new"))
    old.extract_commit(RULES_1_COMMIT)
    new.copy_working_tree()
    with ThreadPoolExecutor() as pool:
        list(pool.map(Installation.install, (old, new), (PYTHONS["3.11"], Path(sys.executable))))
    city = PortalConsortium(tmp_path_factory.mktemp("city"), old, has_second_nodes=True)
    with city.running(RULES_1_ISSUER), ExitStack() as stack:
        access_log = tmp_path_factory.mktemp("balancer") / "access.log"
        balancer = Proxy(city[CONSUMER], city.spare_ports[0], access_log)
        stack.enter_context(run_haproxy(balancer, city[SECOND_CONSUMER]))
        application = stack.enter_context(run_application(old, balancer, city.genesis))
        load = stack.enter_context(closing(LookupLoad(application)))
        load.wait_for_more()
        for name in (PROVIDER, SECOND_PROVIDER, BYSTANDER, CONSUMER, SECOND_CONSUMER):
            city.restart(name, new, diagnosis="certified")
            load.wait_for_more(3)
        city.adopt_rules(2)
        logs = [city[name].folder / "node.log" for name in (PROVIDER, SECOND_PROVIDER)]
        wait_for(
            lambda: all("sealed copies are complete" in each.read_text() for each in logs),
            "the copies of the earlier receipts",
        )
        load.wait_for_more()

        for name in (PROVIDER, SECOND_PROVIDER):
            city[name].kill()
        load.close()
        lost_ms = now_ms()
        city.replace_provider(city[SECOND_PROVIDER].recovery_key)
        served = {PERSON["id_number"]: {each["exchange_id"] for each in load.served}}
        city.assert_all_proven(served, since_ms=lost_ms)
