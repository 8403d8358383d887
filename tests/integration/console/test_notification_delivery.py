"""Each recipient gets one email, whatever the SMTP server (aiosmtpd) defers, rejects or delays."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from email.message import EmailMessage
from pathlib import Path
from unittest.mock import Mock

import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node
from support.notifications import TO, configure_email
from support.smtp_server import MailServer, mail_server

from node.config import Config, load_config
from node.errors import Unavailable
from node.outbound import mail
from node.web.console import notifications
from node.web.console.notifications import ANNOUNCED_FILE, DECIDE, Notification, Notifier

DEPUTY, MAYOR = "deputy@registry.example", "mayor@registry.example"
DEFERRAL = "451 4.3.0 Temporary lookup failure"


@dataclass
class Office:
    """A department with two stewards and a delegate, whose pending items the test chooses."""

    server: MailServer
    department: Mock
    items: list[Notification] = field(default_factory=list)

    @property
    def config(self) -> Config:
        return self.department.config

    @property
    def copies(self) -> list[int]:
        return self.server.count_copies(TO, DEPUTY)

    @property
    def alarm(self) -> str | None:
        name, arguments, _ = self.department.node.alarms.mock_calls[-1]
        return arguments[0].detail if name == "activate" else None

    def add(self, key: str, role: str = "steward") -> None:
        self.items.append(Notification(key, key, role, DECIDE, key, None, "/console/inbox"))

    def start(self) -> Callable[[], Awaitable[float]]:
        """Create a notifier, as a starting node does, and return its periodic step."""
        notifier = Notifier(self.department, Mock())
        notifier._pending = lambda now_ms: self.items
        return notifier._poll_with_backoff

    async def wait_for_held_reply(self) -> None:
        assert await asyncio.to_thread(self.server.is_holding.wait, 60)


@pytest.fixture(scope="module")
def config_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return bootstrap_single_node(tmp_path_factory.mktemp("mail")) / "node.toml"


@pytest.fixture
def office(config_file: Path) -> Iterator[Office]:
    department = Mock(health_checks=[], is_hosted=True)
    department.node.config = config = load_config(config_file)
    department.health.warning_tracker.select.return_value = []
    department.health.not_ready_reason.return_value = None
    config.path("spool").mkdir(exist_ok=True)
    (config.path("spool") / ANNOUNCED_FILE).unlink(missing_ok=True)
    with mail_server() as server:
        department.config = configure_email(department, server).node.config
        office = Office(server, department)
        office.add("first")
        yield office
        server.held.clear()


def test_deferred_recipient_gets_the_email_after_a_restart_and_the_other_no_copy(
    office: Office,
) -> None:
    office.server.failures[DEPUTY] = DEFERRAL
    assert event_loop.run(office.start()()) == notifications.POLL_INTERVAL_S
    assert office.copies == [1, 0]
    assert office.alarm == f"{office.config.mail.server} deferred {DEPUTY} (451)"
    for _ in range(2):
        event_loop.run(office.start()())
        assert (office.copies, office.alarm) == ([1, 1], None)


def test_deferred_recipient_catches_up_in_one_email(office: Office) -> None:
    office.server.failures[DEPUTY] = DEFERRAL
    poll = office.start()
    event_loop.run(poll())
    office.add("second")
    event_loop.run(poll())
    sent = [(each["Envelope-To"], each["Subject"][-3:]) for each in office.server.mails]
    assert sent == [(TO, "(1)"), (TO, "(1)"), (DEPUTY, "(2)")]


@pytest.mark.parametrize("reply", [DEFERRAL, "421 shutting down", "554 no", ""])
@pytest.mark.parametrize("step", ["MAIL", TO, DEPUTY, "DATA", "content"])
def test_everybody_gets_one_email_after_any_failure(
    office: Office, step: str, reply: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifications, "BACKOFF_S_MAX", 0)
    office.server.failures[step] = reply
    poll = office.start()
    event_loop.run(poll())
    assert office.alarm and 0 in office.copies
    for _ in range(2):
        event_loop.run(poll())
        assert (office.copies, office.alarm) == ([1, 1], None)


def test_rejected_addresses_are_retried_rarely_and_delay_nobody(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    office.server.refused |= {DEPUTY, MAYOR}
    office.add("proposal", "delegate")
    poll = office.start()
    for count in (1, 2, 3):
        assert event_loop.run(poll()) == notifications.POLL_INTERVAL_S
        assert office.copies == [count, 0]
        assert f"rejected {DEPUTY} (550)" in office.alarm and MAYOR in office.alarm
        office.add(f"item {count}")
    assert office.server.steps.count(DEPUTY) == 1
    office.server.refused.clear()
    monkeypatch.setattr(notifications, "BACKOFF_S_MAX", 0)
    event_loop.run(poll())
    assert (office.server.count_copies(DEPUTY, MAYOR), office.alarm) == ([1, 1], None)


@pytest.mark.parametrize("reply", ["421 shutting down", "", None])
def test_failing_or_hanging_quit_causes_no_copy(office: Office, reply: str | None) -> None:
    if reply is None:
        office.server.held.add("QUIT")
    else:
        office.server.failures["QUIT"] = reply
    for _ in range(2):
        event_loop.run(office.start()())
        assert (office.copies, office.alarm) == ([1, 1], None)


@pytest.mark.parametrize("step", ["MAIL", DEPUTY, "DATA", "content"])
def test_slow_reply_is_awaited(office: Office, step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert mail.DELIVERY_TIMEOUT_S > mail.REPLY_TIMEOUT_S >= 600  # RFC 5321 §4.5.3.2.6
    monkeypatch.setattr(mail, "SHORT_TIMEOUT_S", 0.001)

    async def scenario() -> None:
        office.server.held.add(step)
        polling = asyncio.ensure_future(office.start()())
        await office.wait_for_held_reply()
        assert not (await asyncio.wait([polling], timeout=0.02))[0]
        office.server.held.clear()
        await polling

    event_loop.run(scenario())
    assert (office.copies, office.alarm) == ([1, 1], None)


@pytest.mark.parametrize("step", ["MAIL", DEPUTY, "DATA", "content"])
def test_restart_during_a_slow_reply_neither_loses_nor_repeats_the_email(
    office: Office, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads, start = [], mail.start_daemon_thread
    monkeypatch.setattr(mail, "start_daemon_thread", lambda *call: threads.append(start(*call)))

    async def stop_while_waiting() -> None:
        office.server.held.add(step)
        polling = asyncio.ensure_future(office.start()())
        await office.wait_for_held_reply()
        polling.cancel()
        await asyncio.wait([polling])
        assert polling.cancelled()

    event_loop.run(stop_while_waiting())
    office.server.held.clear()
    threads[0].result(60)
    event_loop.run(office.start()())
    assert office.copies == [1, 1]


def test_items_that_0_5_0_announced_are_not_sent_again(office: Office) -> None:
    office.add("0a access 5 registry cause 0b")
    stored = {"operator": {}, "steward": {"first": 1, "0a access 5 registry": 1}, "delegate": {}}
    (office.config.path("spool") / ANNOUNCED_FILE).write_text(json.dumps(stored))
    for _ in range(2):
        event_loop.run(office.start()())
    assert (office.copies, office.alarm) == ([0, 0], None)


def test_failed_delivery_reaches_nobody_and_its_repetition_arrives_intact(office: Office) -> None:
    email, text = EmailMessage(), ".\n..two\n.\n"
    email["To"] = f"{TO}, {DEPUTY}"
    email.set_content(text)
    office.server.failures[DEPUTY] = DEFERRAL
    with pytest.raises(Unavailable, match=f"deferred {DEPUTY}: 451") as raised:
        event_loop.run(mail.deliver(office.config, email))
    assert "temporary" in raised.value.remedy
    event_loop.run(mail.deliver(office.config, email))
    assert office.copies == [1, 1] and office.server.mails[0].get_content() == text
