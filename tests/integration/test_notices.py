"""Mails about what waits for people, from real nodes to a real mail server."""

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
from demo.cluster import Cluster
from support import event_loop
from support.in_process_cluster import found_here, founded
from support.smtp_server import MailServer, mail_server

from contracts.catalogue import DatasetOffer, Description, Field
from contracts.governance import Propose
from contracts.grants import GrantReply, GrantRequest
from contracts.inquiries import InquiryOpen, InquiryReply
from contracts.limits import Limits
from contracts.membership import ChangeSetting
from integration.test_authorities import issue
from integration.test_refused_exchanges import Bench, run
from ledger.codec import Format, encode
from ledger.types import Identifier
from node.admin.commands import main
from node.config import MailSection, load_config
from node.console import grant_cache, inquiry_cache, notifications
from node.console.grant_cache import GrantCache
from node.console.inquiry_cache import InquiryCache
from node.console.notifications import ANNOUNCED_FILE, TAKEOVER_POLLS, Notifier
from node.credentials.record_signer import UnsignedRecord
from node.errors import Unavailable
from node.http.pagination import open_snapshot
from node.privacy.inquiries import TOPIC
from node.replica.ports import Accepted
from node.server.wiring import run_node
from node.tasks import mail as mailing
from node.tasks.department import Department

TO = "stewards@registry.example"


def configured(department: Department, server: MailServer, language: str = "en") -> Department:
    """Let a node send its mails to this server."""
    config = department.node.config
    mail = MailSection(
        server=f"127.0.0.1:{server.port}",
        security="none",
        sender="node@registry.example",
        stewards=f"{TO}, deputy@registry.example",
        delegates="mayor@registry.example",
        language=language,
    )
    console = replace(config.console, public_url="https://data.example/")
    department.node.config = replace(config, mail=mail, console=console)
    return department


def test_each_thing_is_announced_once_and_once_more_before_its_deadline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(bench: Bench) -> None:
        with mail_server() as server:
            department = configured(bench.provider, server)
            looking = Notifier(department, GrantCache())
            first = await bench.write(bench.consumer, "grant.request", bench.plain)
            second = await bench.write(
                bench.consumer, "grant.request", msgspec.structs.replace(bench.plain, onward=True)
            )
            await looking.poll()
            [mail] = server.mails
            assert mail["Envelope-To"] == f"{TO}, deputy@registry.example"
            assert mail["Subject"] == "Concordat: Waiting for you (2)"
            text = mail.get_content()
            for grant_id in (first, second):
                assert f"https://data.example/console/requests/{grant_id.hex()}\n" in text
            assert "A request waits for your decision: Residents\nDeadline: " in text
            assert "trying out" not in text  # neither reasons nor people
            await looking.poll()
            await Notifier(department, GrantCache()).poll()  # as after a restart
            assert len(server.mails) == 1

            monkeypatch.setattr(notifications, "REMINDER_MS", 2**50)  # its deadline is near now
            await looking.poll()
            assert len(server.mails) == 1, "the same department has just caused one"
            monkeypatch.setattr(notifications, "COOLDOWN_MS", 0)
            for _ in range(2):
                await looking.poll()
            assert len(server.mails) == 2
            (department.node.config.path("spool") / ANNOUNCED_FILE).write_text("damaged")
            await Notifier(department, GrantCache()).poll()
            assert len(server.mails) == 3

    run(tmp_path, scene)


def test_a_mail_waits_for_its_server_and_votes_go_to_delegates(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        with mail_server() as server:
            department = configured(bench.provider, server)
        looking = Notifier(department, GrantCache())
        action = ChangeSetting(Identifier("proposal-validity-ms"), 86_400_000)
        await bench.write(bench.consumer, "consortium.propose", Propose(action, "shorter"))
        asked = await bench.write(bench.consumer, "grant.request", bench.plain)
        question = InquiryOpen("registry", "rate", asked, 0, "Why so many?")
        await bench.write(bench.consumer, "inquiry.open", question)
        with pytest.raises(Unavailable, match="Connection refused"):
            await looking.poll()
        with mail_server(port=server.port) as server:
            server.refused |= {TO, "deputy@registry.example"}
            with pytest.raises(Unavailable, match="nobody has this address"):
                await looking.poll()
            [to_mayor] = server.mails  # the delegates get theirs all the same
            server.refused.remove("deputy@registry.example")
            await looking.poll()
            _, to_deputy = server.mails
            assert to_deputy["Envelope-To"] == "deputy@registry.example"
            assert to_mayor["Envelope-To"] == "mayor@registry.example"
            why = "An auditor’s question waits for your answer: Residents\nhttps://data.example/"
            assert f"{why}console/inquiries/" in to_deputy.get_content()
            vote = "A proposal waits for your vote: how long a proposal accepts ballots: 24 hours"
            assert vote in to_mayor.get_content()
            reply = GrantReply(asked, "What for?")
            await bench.write(department, "grant.ask", reply)
            await looking.poll()
            assert len(server.mails) == 2  # now it is the consumer's turn
            theirs = Notifier(configured(bench.consumer, server, "zh-Hans"), GrantCache())
            await theirs.poll()
            assert server.mails[-1]["Subject"] == "Concordat: 待您处理 (1)"
            assert "关于您申请的一个问题等待您答复: Residents" in server.mails[-1].get_content()

    run(tmp_path, scene)


def test_many_questions_of_one_department_hide_nobody_elses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inquiry_cache, "READ_MAX", 3)

    async def scene(bench: Bench) -> None:
        question = InquiryOpen("registry", "rate", None, 0, "Why?")
        first = await bench.write(bench.provider, "inquiry.open", question)
        many = [await bench.write(bench.consumer, "inquiry.open", question) for _ in range(4)]
        with open_snapshot(bench.provider) as view:
            known = [each.inquiry_id for each in InquiryCache().between_departments(view)]
        assert known == [many[3], many[2], first]

    run(tmp_path, scene)


def test_many_questions_of_one_person_hide_nobody_elses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A portal asks for all people of a city."""
    monkeypatch.setattr(inquiry_cache, "READ_MAX", 3)

    async def scene(bench: Bench) -> None:
        def open_to(department: str) -> list[bytes]:
            with open_snapshot(bench.provider) as view:
                return [each.inquiry_id for each in known.unanswered(view, department)]

        known = InquiryCache()
        why = InquiryOpen("registry", TOPIC, None, 0, "Why?")
        first = await bench.write(bench.consumer, "inquiry.open", why)
        rate = InquiryOpen("registry", "rate", None, 0, "Why so many?")
        explain = await bench.write(bench.consumer, "inquiry.open", rate)
        assert open_to("registry") == [explain, first]
        to_others = msgspec.structs.replace(why, department="service-desk")
        for flood in (why, to_others):
            for _ in range(4):
                await bench.write(bench.consumer, "inquiry.open", flood)
        assert {first, explain} < set(open_to("registry"))
        await bench.write(bench.provider, "inquiry.reply", InquiryReply(first, "You moved."))
        assert first not in open_to("registry") and explain in open_to("registry")
        with open_snapshot(bench.provider) as view:
            assert [each.inquiry_id for each in known.between_departments(view)] == [explain]
            assert known.recipients(view, "service-desk") == ["registry", "service-desk"]

    run(tmp_path, scene)


def test_many_requests_of_one_department_hide_nobody_elses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grant_cache, "READ_MAX", 2)

    async def scene(bench: Bench) -> None:
        about = Description("Flats", "", (Field("flat", "text", "number"),), None)
        offer = DatasetOffer("flats", "public", "open", True)
        await put(bench.consumer, "dataset.publish", offer, encode(about))
        flats = msgspec.structs.replace(
            bench.plain, provider="service-desk", dataset="flats", fields=("flat",)
        )
        for _ in range(3):
            await bench.write(bench.consumer, "grant.request", bench.plain)
        await bench.write(bench.provider, "grant.request", flats)
        now_ms = bench.provider.node.clock.now_ms()
        with open_snapshot(bench.provider) as view:
            waiting = [each.consumer for each in GrantCache().awaiting_action(view, now_ms=now_ms)]
            assert sorted(waiting) == ["registry", "service-desk"]
            [reader] = GrantCache().for_dataset(view, "registry", "residents", now_ms=now_ms)
            assert reader.grant_id == bench.plain_id  # those that wait do not hide it

    run(tmp_path, scene)


def test_the_node_sends_by_itself_and_says_if_it_cannot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifications, "POLL_INTERVAL_S", 0.05)
    monkeypatch.setattr(notifications, "BACKOFF_S_MAX", 0.05)

    async def scene(bench: Bench) -> None:
        with mail_server() as server:
            department = configured(bench.provider, server)
        await bench.write(bench.consumer, "grant.request", bench.plain)
        watching = asyncio.create_task(Notifier(department, GrantCache()).run())
        alarms = department.node.alarms
        while not alarms.of("email-failed"):
            await asyncio.sleep(0.01)
        assert [each.state for each in department.health.checks if each.name == "mail"] == [
            "warning"
        ]
        with mail_server(port=server.port) as server:
            while alarms.of("email-failed"):
                await asyncio.sleep(0.01)
            assert len(server.mails) == 1
        watching.cancel()

    run(tmp_path, scene)


async def put(
    department: Department, kind: str, body: Format, document: bytes | None = None
) -> None:
    """Write a record, and wait until every node has it."""
    draft = UnsignedRecord(kind=kind, body=body, actor="ann", document=document)
    record = department.signer.build(draft).to_bytes()
    outcome = await department.node.submit(record, wait="certified", timeout_s=30)
    assert isinstance(outcome, Accepted), outcome


async def caught_up(department: Department, other: Department) -> None:
    while department.node.events.certified_height < other.node.events.certified_height:
        await asyncio.sleep(0.01)


def test_of_a_departments_nodes_one_sends_until_another_takes_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifications, "COOLDOWN_MS", 0)
    cluster = Cluster(
        tmp_path, {"health": "Health Commission", "housing": "Housing Bureau", "reserve": ""}
    )
    found_here(cluster, voters=1, seconds={"reserve": "housing"})

    async def ask(health: Department) -> None:
        now_ms = health.node.clock.now_ms()
        wanted = GrantRequest(
            *("housing", "flats", ("flat",), "dpv:ServiceProvision", "a map"),
            *("dpv:Consent", "", now_ms, now_ms + 2**33, Limits(), False),
        )
        await put(health, "grant.request", wanted)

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
            await put(first, "dataset.publish", offer, encode(about))
            await ask(health)
            await caught_up(first, health)
            await caught_up(second, health)
            standby = Notifier(configured(second, server), GrantCache())
            guests = Notifier(replace(second, hosted_config=second.config), GrantCache())
            for _ in range(TAKEOVER_POLLS + 1):
                await standby.poll()
            assert server.mails == []
            await guests.poll()  # no other node sends a guest's mails
            assert server.mails.pop()["Subject"].endswith("(1)")
            await Notifier(configured(first, server), GrantCache()).poll()
            assert len(server.mails) == 1

            await ends[first.node.identity.node_id].aclose()
            await ask(health)
            await caught_up(second, health)
            assert second.node.network is not None
            while first.node.identity.node_id in second.node.network.connected:
                await asyncio.sleep(0.01)
            for count in range(1, TAKEOVER_POLLS + 2):
                await standby.poll()
                assert len(server.mails) == (1 if count < TAKEOVER_POLLS else 2)
            assert server.mails[-1]["Subject"].endswith("(1)")  # the other is known

    with mail_server() as server:
        event_loop.run(play(server))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A founded node whose mails need TLS and a password."""
    made = founded(tmp_path)
    issue(made)
    (made / "mail.password").write_text("hunter2\n")
    (made / "mail.password").chmod(0o600)
    return made


def doctor(folder: Path, server: MailServer, **more: str) -> str:
    """Return what `concordat-node check` says of the mails."""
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


def test_a_mail_server_that_never_finishes_is_given_up(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mailing, "MAIL_S", 0.05)
    config = load_config(folder / "node.toml")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        mail = MailSection(server=f"127.0.0.1:{silent.getsockname()[1]}", security="none")
        with pytest.raises(Unavailable, match="has not taken a mail within"):
            event_loop.run(mailing.deliver(replace(config, mail=mail), EmailMessage()))


def test_doctor_asks_the_mail_server_and_shows_no_password(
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
        assert "refuses ann@housing.example: 550 nobody has this address" in doctor(folder, server)
        server.password = "changed"
        said = doctor(folder, server)
        assert "refuses node or the password (535)" in said
        assert "hunter2" not in said
        assert server.mails == []
        assert "would send the password" in doctor(folder, server, security="none")
    assert "Does it run" in doctor(folder, server)
