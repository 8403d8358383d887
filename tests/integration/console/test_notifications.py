"""Email notifications about pending tasks, sent by real nodes to a real SMTP server."""

import asyncio
import socket
import ssl
from contextlib import AsyncExitStack
from dataclasses import replace
from email.message import EmailMessage
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result
from support import event_loop
from support.cluster import Cluster
from support.grant_harness import Harness, run
from support.in_process_cluster import bootstrap_cluster, bootstrap_single_node
from support.notifications import TO, configure_email, wait_for_catch_up
from support.private_ca import issue_certificates
from support.smtp_server import MailServer, mail_server

from contracts.catalogue import DatasetOffer, Description, Field
from contracts.governance import Propose
from contracts.grants import GrantReply, GrantRequest
from contracts.limits import Limits
from contracts.membership import ChangeSetting
from ledger.codec import Format, encode
from ledger.types import Identifier
from node.admin.commands import main
from node.admin.server.wiring import run_node
from node.config import MailSection, load_config
from node.errors import Unavailable
from node.outbound import mail as mailing
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.replica.ports import Accepted
from node.web.console import notifications
from node.web.console.grant_cache import GrantCache
from node.web.console.notifications import ANNOUNCED_FILE, TAKEOVER_POLLS, Notifier
from node.web.handlers.context import DepartmentContext


@pytest.mark.slow
def test_each_task_gets_one_notification_and_one_reminder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(harness: Harness) -> None:
        with mail_server() as server:
            department = configure_email(harness.provider, server)
            looking = Notifier(department, GrantCache())
            first = await harness.write(harness.consumer, "grant.request", harness.sample_request)
            second = await harness.write(
                harness.consumer,
                "grant.request",
                msgspec.structs.replace(harness.sample_request, onward=True),
            )
            await looking.poll()
            [mail] = server.mails
            assert mail["Envelope-To"] == f"{TO}, deputy@registry.example"
            assert mail["Subject"] == "Concordat: Pending items (2)"
            text = mail.get_content()
            for grant_id in (first, second):
                assert f"https://data.example/console/requests/{grant_id.hex()}\n" in text
            assert "A request is awaiting your decision: Residents\n" in text
            assert "\n  Purpose: Research and development" in text and "\nDeadline: " in text
            assert "trying out" not in text  # no reasons and no personal names
            await looking.poll()
            await Notifier(department, GrantCache()).poll()  # as after a restart
            assert len(server.mails) == 1

            monkeypatch.setattr(notifications, "REMINDER_MS", 2**50)  # the deadline is now near
            await looking.poll()
            assert len(server.mails) == 1, "the same department has just caused one"
            monkeypatch.setattr(notifications, "COOLDOWN_MS", 0)
            for _ in range(2):
                await looking.poll()
            assert len(server.mails) == 2
            (department.node.config.path("spool") / ANNOUNCED_FILE).write_text("damaged")
            await Notifier(department, GrantCache()).poll()
            assert len(server.mails) == 3

    run(tmp_path, scenario)


@pytest.mark.slow
def test_email_is_retried_and_proposals_go_to_delegates(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        with mail_server() as server:
            department = configure_email(harness.provider, server)
        looking = Notifier(department, GrantCache())
        action = ChangeSetting(Identifier("proposal-validity-ms"), 86_400_000)
        await harness.write(harness.consumer, "consortium.propose", Propose(action, "shorter"))
        asked = await harness.write(harness.consumer, "grant.request", harness.sample_request)
        with pytest.raises(Unavailable, match="Connection refused"):
            await looking.poll()
        with mail_server(port=server.port) as server:
            server.refused |= {TO, "deputy@registry.example"}
            with pytest.raises(Unavailable, match="no such recipient"):
                await looking.poll()
            [to_mayor] = server.mails  # the delegates are still notified
            server.refused.remove("deputy@registry.example")
            await looking.poll()
            _, to_deputy = server.mails
            assert to_deputy["Envelope-To"] == "deputy@registry.example"
            assert to_mayor["Envelope-To"] == "mayor@registry.example"
            assert "A request is awaiting your decision: Residents" in to_deputy.get_content()
            assert f"https://data.example/console/requests/{asked.hex()}" in to_deputy.get_content()
            vote = "awaiting your vote: how long a proposal accepts ballots: change to 24 hours"
            assert vote in to_mayor.get_content()
            reply = GrantReply(asked, "What for?", 1)
            await harness.write(department, "grant.ask", reply)
            await looking.poll()
            assert len(server.mails) == 2  # the consumer has to act next
            theirs = Notifier(configure_email(harness.consumer, server, "zh-Hans"), GrantCache())
            await theirs.poll()
            assert server.mails[-1]["Subject"] == "Concordat: 待办事项 (2)"  # with the approval
            assert "关于您申请的一个问题等待您答复: 居民" in server.mails[-1].get_content()

    run(tmp_path, scenario)


@pytest.mark.slow
def test_node_sends_email_in_background_and_reports_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifications, "POLL_INTERVAL_S", 0.05)
    monkeypatch.setattr(notifications, "BACKOFF_S_MAX", 0.05)

    async def scenario(harness: Harness) -> None:
        with mail_server() as server:
            department = configure_email(harness.provider, server)
        await harness.write(harness.consumer, "grant.request", harness.sample_request)
        watching = asyncio.create_task(Notifier(department, GrantCache()).run())
        alarms = department.node.alarms
        while not alarms.get_details("email-failed"):
            await asyncio.sleep(0.01)
        assert [each.state for each in department.health.checks if each.name == "mail"] == [
            "warning"
        ]
        with mail_server(port=server.port) as server:
            while alarms.get_details("email-failed"):
                await asyncio.sleep(0.01)
            assert len(server.mails) == 1
        watching.cancel()

    run(tmp_path, scenario)


async def write_record(
    department: DepartmentContext, kind: str, body: Format, document: bytes | None = None
) -> None:
    """Write a record and wait until every node has it."""
    draft = UnsignedRecord(kind=kind, body=body, actor="ann", document=document)
    record = department.signer.build(draft).to_bytes()
    outcome = await department.node.submit(record, wait="certified", timeout_s=30)
    assert isinstance(outcome, Accepted), outcome


@pytest.mark.slow
def test_one_node_per_department_sends_email_until_failover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifications, "COOLDOWN_MS", 0)
    cluster = Cluster(
        tmp_path, {"health": "Health Commission", "housing": "Housing Bureau", "reserve": ""}
    )
    bootstrap_cluster(cluster, voters=1, second_nodes={"reserve": "housing"})

    async def ask(health: DepartmentContext) -> None:
        now_ms = health.node.clock.now_ms()
        wanted = GrantRequest(
            *("housing", "flats", ("flat",), "dpv:ServiceProvision", "a map"),
            *("dpv:PublicInterest", "", now_ms, now_ms + 2**33, Limits(), False),
        )
        await write_record(health, "grant.request", wanted)

    async def play(server: MailServer) -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            services, ends = [], {}
            for each in cluster.departments.values():
                end = await stack.enter_async_context(AsyncExitStack())
                config = load_config(each.folder / "node.toml")
                services.append(await end.enter_async_context(run_node(config)))
                ends[services[-1].node.identity.node_id] = end
            health, *own = services
            first, second = sorted(own, key=lambda each: each.node.identity.node_id)
            about = Description("Flats", "", (Field("flat", "text", "number"),), None)
            offer = DatasetOffer("flats", "public", "open", True)
            await write_record(first, "dataset.publish", offer, encode(about))
            await ask(health)
            await wait_for_catch_up(first, health)
            await wait_for_catch_up(second, health)
            standby = Notifier(configure_email(second, server), GrantCache())
            guests = Notifier(replace(second, hosted_config=second.config), GrantCache())
            for _ in range(TAKEOVER_POLLS + 1):
                await standby.poll()
            assert server.mails == []
            await guests.poll()  # no other node sends a hosted department's email
            assert server.mails.pop()["Subject"].endswith("(1)")
            await Notifier(configure_email(first, server), GrantCache()).poll()
            assert len(server.mails) == 1

            await ends[first.node.identity.node_id].aclose()
            await ask(health)
            await wait_for_catch_up(second, health)
            assert second.node.network is not None
            while first.node.identity.node_id in second.node.network.connected:
                await asyncio.sleep(0.01)
            for count in range(1, TAKEOVER_POLLS + 2):
                await standby.poll()
                assert len(server.mails) == (1 if count < TAKEOVER_POLLS else 2)
            assert server.mails[-1]["Subject"].endswith("(1)")  # the other node is known

    with mail_server() as server:
        event_loop.run(play(server))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Provide a bootstrapped node whose SMTP settings require TLS and a password."""
    made = bootstrap_single_node(tmp_path)
    issue_certificates(made)
    (made / "mail.password").write_text("hunter2\n")
    (made / "mail.password").chmod(0o600)
    return made


def doctor(folder: Path, server: MailServer, **more: str) -> str:
    """Return what `concordat-node check` reports about email."""
    settings = {
        "server": f"127.0.0.1:{server.port}",
        "sender": "node@housing.example",
        "stewards": "ann@housing.example",
        "user": "node",
        "password_file": "mail.password",
    } | more
    path = folder / "node.toml"
    plain = path.read_text().partition("\n[console]")[0]
    lines = "\n".join(f'{name} = "{value}"' for name, value in settings.items())
    path.write_text(f'{plain}\n[console]\npublic_url = "https://a.example"\n[mail]\n{lines}\n')
    done: Result = CliRunner().invoke(main, ["check", "--config", str(path)])
    return " ".join(done.output.split())


def test_hanging_smtp_server_times_out(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mailing, "DELIVERY_TIMEOUT_S", 0.05)
    config = load_config(folder / "node.toml")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        mail = MailSection(server=f"127.0.0.1:{silent.getsockname()[1]}", security="none")
        with pytest.raises(Unavailable, match="did not accept an email within"):
            event_loop.run(mailing.deliver(replace(config, mail=mail), EmailMessage()))


def test_doctor_checks_smtp_server_without_revealing_password(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(folder / "apps.pem", folder / "apps.key")
    with mail_server(context) as server:
        assert "CERTIFICATE_VERIFY_FAILED" in doctor(folder, server)
        monkeypatch.setenv("SSL_CERT_FILE", str(folder / "city.pem"))
        server.password = "hunter2"
        assert "accepts email for all recipients" in doctor(folder, server)
        server.refused.add("ann@housing.example")
        assert "rejected ann@housing.example: 550 no such recipient" in doctor(folder, server)
        server.password = "changed"
        said = doctor(folder, server)
        assert "rejected the user node or the password (535)" in said
        assert "hunter2" not in said
        assert server.mails == []
        assert "would send the password" in doctor(folder, server, security="none")
    assert "Check that the mail server is running" in doctor(folder, server)
