"""Sends email through the SMTP server configured in `[mail]` (RFC 5321).

An email goes to all of its recipients or to none, so a caller can retry after an error without
causing copies. The exception is inherent in SMTP: a server may deliver an email although its
confirmation never arrives (RFC 1047).
"""

import asyncio
import smtplib
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from email.message import EmailMessage
from itertools import chain
from typing import NamedTuple

import structlog

from common.connection_faults import ConnectionFault, diagnose
from node.config import Config, parse_address, split_email_addresses
from node.errors import Unavailable
from node.outbound.http import Outgoing
from node.system.threads import start_daemon_thread

REPLY_TIMEOUT_S = 600.0
"""Timeout for each reply during a delivery: the longest that RFC 5321 §4.5.3.2 asks for."""

SHORT_TIMEOUT_S = 10.0
"""Timeout for the replies on which no email depends: those to `check_server`, and to QUIT."""

DELIVERY_TIMEOUT_S = 3_600.0
"""Timeout for a whole email, in seconds. A server could otherwise trickle its replies forever."""

REPLY_CHARS_MAX = 200
"""Maximum length of a server reply quoted in an error message."""

_CLOSING = 421  # concerns the whole session, whichever command it follows (RFC 5321 §3.8)
_START_INPUT = 354

_CONNECTION_REMEDIES = {
    ConnectionFault.REFUSED: "Check that the mail server is running and listens at `mail.server`.",
    ConnectionFault.NO_TLS: "That port responds without TLS. Correct it, or `mail.security`.",
}
_SETTINGS_REMEDY = (
    "Correct the settings in `[mail]`, or ask the mail server's operator to allow this."
)
_TRANSIENT_REMEDY = "The failure is temporary. If it lasts, ask the mail server's operator."

log = structlog.get_logger("concordat")


class Reply(NamedTuple):
    """A reply of the mail server."""

    code: int
    text: bytes | str

    @property
    def is_positive(self) -> bool:
        """Whether the command has succeeded."""
        return self.code // 100 == 2

    @property
    def is_transient(self) -> bool:
        """Whether the command has failed, but may succeed later."""
        return self.code // 100 == 4

    @property
    def verb(self) -> str:
        """What a negative reply did to an address."""
        return "deferred" if self.is_transient else "rejected"

    @property
    def remedy(self) -> str:
        """What the operator should do about a negative reply."""
        return _TRANSIENT_REMEDY if self.is_transient else _SETTINGS_REMEDY

    def __str__(self) -> str:
        text = self.text.decode("utf-8", "replace") if isinstance(self.text, bytes) else self.text
        return f"{self.code} {text}"[:REPLY_CHARS_MAX]


class RecipientsRefused(Unavailable):
    """The server deferred or rejected some recipients, so the email was sent to nobody.

    Attributes:
        replies: The negative replies, by address.
    """

    def __init__(self, server: str, replies: Mapping[str, Reply]) -> None:
        address, reply = next(iter(replies.items()))
        super().__init__(f"{server} {reply.verb} {address}: {reply}", remedy=reply.remedy)
        self.replies = replies


async def deliver(
    config: Config,
    message: EmailMessage,
    recipients: Sequence[str] = (),
    *,
    on_sent: Callable[[], None] = lambda: None,
) -> None:
    """Submit an email to the mail server.

    Each delivery runs in its own daemon thread, so an unresponsive server delays neither other
    tasks nor shutdown.

    Args:
        recipients: By default, the addresses in the `To` header.
        on_sent: Called once the email must not be sent again: the server has accepted it, or this
            call is cancelled while the server has the email but has not confirmed it yet.

    Raises:
        RecipientsRefused: The email can be sent again at once, to the other recipients.
        ConfigInvalid, Unavailable: The server has not accepted the email.
    """
    recipients = recipients or split_email_addresses(message.get("To", ""))
    outcome: Future[None] = Future()
    start_daemon_thread(_deliver, config, message, recipients, outcome)
    try:
        async with asyncio.timeout(DELIVERY_TIMEOUT_S):
            await asyncio.wrap_future(outcome)
    except TimeoutError:
        detail = f"{config.mail.server} did not accept an email within {DELIVERY_TIMEOUT_S:g} s"
        raise Unavailable(detail, remedy="") from None
    except asyncio.CancelledError:
        if not outcome.cancel() and (outcome.running() or outcome.exception() is None):
            log.warning("stopped waiting for the mail server to confirm an email")
            on_sent()
        raise
    on_sent()


def _deliver(
    config: Config, message: EmailMessage, recipients: Sequence[str], outcome: Future[None]
) -> None:
    """Send an email, unless `outcome` is cancelled first. It runs once the content is sent."""
    try:
        content = smtplib.quotedata(message.as_string().removesuffix("\n")) + "\r\n.\r\n"
        with _connect(config, REPLY_TIMEOUT_S) as server:
            _send_envelope(server, config, recipients)
            if (reply := Reply(*server.docmd("DATA"))).code != _START_INPUT:
                raise smtplib.SMTPDataError(*reply)
            if not outcome.set_running_or_notify_cancel():
                server.close()  # the only way to abort after DATA
                return
            server.send(content)
            if not (reply := Reply(*server.getreply())).is_positive:
                raise smtplib.SMTPDataError(*reply)
            outcome.set_result(None)  # before QUIT, which may be slow or fail
    except Exception as error:  # noqa: BLE001 - passed to the awaiting caller
        if not outcome.done():
            outcome.set_exception(error)


def check_server(config: Config) -> None:
    """Check that the mail server accepts the sender and all recipients, without sending an email.

    Blocks. Raises `ConfigInvalid` or `Unavailable`.
    """
    recipients = list(dict.fromkeys(chain(*config.mail.recipients.values())))
    with _connect(config, SHORT_TIMEOUT_S) as server:
        _send_envelope(server, config, recipients)


def _send_envelope(server: smtplib.SMTP, config: Config, recipients: Sequence[str]) -> None:
    mail = config.mail
    if not (reply := Reply(*server.mail(mail.sender))).is_positive:
        raise Unavailable(f"{mail.server} {reply.verb} {mail.sender}: {reply}", remedy=reply.remedy)
    refused = {}
    for address in recipients:
        reply = Reply(*server.rcpt(address))
        if reply.code == _CLOSING:
            raise smtplib.SMTPResponseException(*reply)
        if not reply.is_positive:
            refused[address] = reply
    if refused:
        raise RecipientsRefused(mail.server, refused)


@contextmanager
def _connect(config: Config, timeout_s: float) -> Iterator[smtplib.SMTP]:
    """Connect and log in to the mail server. Raises `ConfigInvalid` or `Unavailable`."""
    mail = config.mail
    host, port = parse_address("mail.server", mail.server)
    password = config.read_secret("mail.password_file")
    context = Outgoing.from_config(config).create_ssl_context()
    try:
        if mail.security == "tls":
            server: smtplib.SMTP = smtplib.SMTP_SSL(host, port, timeout=timeout_s, context=context)
        else:
            server = smtplib.SMTP(host, port, timeout=timeout_s)
        try:
            if mail.security == "starttls":
                server.starttls(context=context)
            server.ehlo_or_helo_if_needed()
            if mail.user:
                server.login(mail.user, password)
            yield server
        finally:
            _disconnect(server)
    except smtplib.SMTPAuthenticationError as error:
        reply = Reply(error.smtp_code, "")  # the text may echo the password
        raise Unavailable(
            f"{mail.server} {reply.verb} the user {mail.user} or the password ({reply.code})",
            remedy=reply.remedy,
        ) from None
    except smtplib.SMTPResponseException as error:
        reply = Reply(error.smtp_code, error.smtp_error)
        raise Unavailable(f"{mail.server} replied {reply}", remedy=reply.remedy) from None
    except smtplib.SMTPNotSupportedError as error:
        raise Unavailable(f"{mail.server}: {error}", remedy=_SETTINGS_REMEDY) from None
    except (OSError, UnicodeError) as error:  # includes TLS and smtplib errors
        fault = diagnose(error)
        remedy = _CONNECTION_REMEDIES.get(fault, fault.remedy)
        raise Unavailable(f"{mail.server}: {error}"[:500], remedy=remedy) from None


def _disconnect(server: smtplib.SMTP) -> None:
    with suppress(OSError):
        if server.sock is not None:
            server.sock.settimeout(SHORT_TIMEOUT_S)
            server.quit()
    server.close()
