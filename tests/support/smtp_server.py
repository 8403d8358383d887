"""An SMTP server for tests, built on aiosmtpd, with optional STARTTLS and authentication."""

import ssl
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
    """

    port: int
    mails: list[EmailMessage] = field(default_factory=list)
    refused: set[str] = field(default_factory=set)
    password: str = ""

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
        self.mails.append(mail)
        return "250 OK"


@contextmanager
def mail_server(context: ssl.SSLContext | None = None, *, port: int = 0) -> Iterator[MailServer]:
    """Run an SMTP server on 127.0.0.1.

    Args:
        context: If given, the server offers STARTTLS and requires it before AUTH.
        port: The port to listen on; 0 picks a free one.
    """
    handler = MailServer(port or free_ports(1)[0])
    controller = Controller(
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
