"""An SMTP server for tests, built on aiosmtpd, with optional STARTTLS and authentication."""

import asyncio
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from email import message_from_bytes, policy
from email.message import EmailMessage

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session

from support.ports import free_ports


@dataclass
class MailServer:
    """An aiosmtpd handler that records the messages it accepts.

    Attributes:
        port: TCP port on 127.0.0.1.
        mails: Accepted messages. An added `Envelope-To` header lists the actual recipients.
        refused: Recipient addresses to reject.
        password: The password that AUTH accepts.
        failures: A negative reply to give once, by step: "MAIL", a recipient's address, "DATA"
            (the command), "content" or "QUIT". An empty one closes the connection instead.
        held: Steps whose reply waits until they are removed. Held content is already in `mails`.
        is_holding: Set once a reply waits.
        steps: The steps that clients have reached, in order.
    """

    port: int
    mails: list[EmailMessage] = field(default_factory=list)
    refused: set[str] = field(default_factory=set)
    password: str = ""
    failures: dict[str, str] = field(default_factory=dict)
    held: set[str] = field(default_factory=set)
    is_holding: threading.Event = field(default_factory=threading.Event)
    steps: list[str] = field(default_factory=list)

    def count_copies(self, *addresses: str) -> list[int]:
        """Return how many emails each address has received."""
        return [sum(each in mail["Envelope-To"] for mail in self.mails) for each in addresses]

    async def reach(self, server: SMTP, step: str) -> str | None:
        """Wait while a step is held, and return its failure, if any."""
        self.steps.append(step)
        while step in self.held:
            self.is_holding.set()
            await asyncio.sleep(0.005)
        failure = self.failures.pop(step, None)
        if failure == "":
            assert server.transport is not None
            server.transport.close()
            return "421 never sent"
        return failure

    async def handle_MAIL(  # noqa: N802 - aiosmtpd's hook name
        self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        envelope.mail_from = address
        return await self.reach(server, "MAIL") or "250 OK"

    async def handle_QUIT(self, server: SMTP, session: Session, envelope: Envelope) -> str:  # noqa: N802
        return await self.reach(server, "QUIT") or "221 Bye"

    def authenticate(
        self,
        server: SMTP,
        session: Session,
        envelope: Envelope,
        mechanism: str,
        login: LoginPassword,
    ) -> AuthResult:
        """Check the password. A rejection quotes it, so tests can check that it is never shown."""
        password = login.password.decode()
        if password == self.password:
            return AuthResult(success=True)
        return AuthResult(success=False, handled=False, message=f"535 wrong password {password}")

    async def handle_RCPT(  # noqa: N802 - aiosmtpd's hook name
        self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        if failure := await self.reach(server, address):
            return failure
        if address in self.refused:
            return "550 no such recipient"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server: SMTP, session: Session, envelope: Envelope) -> str:  # noqa: N802
        content = envelope.original_content or b""
        if not content.isascii():
            return "554 only 7-bit content is accepted"
        content = content.replace(b"\r\n", b"\n")
        mail = message_from_bytes(content, EmailMessage, policy=policy.default)
        mail["Envelope-To"] = ", ".join(envelope.rcpt_tos)
        if "content" not in self.failures:
            self.mails.append(mail)
        return await self.reach(server, "content") or "250 OK"


class _Session(SMTP):
    async def smtp_DATA(self, arg: str) -> None:  # noqa: N802 - aiosmtpd has no hook before 354
        if failure := await self.event_handler.reach(self, "DATA"):
            await self.push(failure)
        else:
            await super().smtp_DATA(arg)


class _Controller(Controller):
    def factory(self) -> SMTP:
        return _Session(self.handler, **self.SMTP_kwargs)


@contextmanager
def mail_server(context: ssl.SSLContext | None = None, *, port: int = 0) -> Iterator[MailServer]:
    """Run an SMTP server on 127.0.0.1.

    Args:
        context: If given, the server offers STARTTLS and requires it before AUTH.
        port: The port to listen on; 0 picks a free one.
    """
    handler = MailServer(port or free_ports(1)[0])
    controller = _Controller(
        handler,
        hostname="127.0.0.1",
        port=handler.port,
        ready_timeout=60,
        server_hostname="mail.example",
        tls_context=context,
        authenticator=handler.authenticate,
        auth_require_tls=context is not None,
        enable_SMTPUTF8=False,
    )
    controller.start()
    try:
        yield handler
    finally:
        controller.stop()
