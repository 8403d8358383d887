"""Sends email through the SMTP server configured in `[mail]` (RFC 5321)."""

import asyncio
import smtplib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from email.message import EmailMessage
from itertools import chain

import structlog

from common.connection_faults import ConnectionFault, diagnose
from node.config import Config, parse_address
from node.errors import Unavailable
from node.outbound.http import Outgoing
from node.system.threads import run_in_daemon_thread

REPLY_TIMEOUT_S = 10.0
"""Timeout for each reply from the mail server, in seconds."""

DELIVERY_TIMEOUT_S = 300.0
"""Timeout for a whole email, in seconds. A server could otherwise trickle its replies forever."""

REPLY_CHARS_MAX = 200
"""Maximum length of a server reply quoted in an error message."""

_CONNECTION_REMEDIES = {
    ConnectionFault.REFUSED: "Check that the mail server is running and listens at `mail.server`.",
    ConnectionFault.NO_TLS: "That port responds without TLS. Correct it, or `mail.security`.",
}
_SETTINGS_REMEDY = (
    "Correct the settings in `[mail]`, or ask the mail server's operator to allow this."
)

log = structlog.get_logger("concordat")


async def deliver(config: Config, message: EmailMessage) -> None:
    """Submit an email to the mail server. Raises `ConfigInvalid` or `Unavailable`.

    Each delivery runs in its own daemon thread, so an unresponsive server delays neither other
    tasks nor shutdown.
    """
    try:
        async with asyncio.timeout(DELIVERY_TIMEOUT_S):
            await run_in_daemon_thread(_deliver, config, message)
    except TimeoutError:
        detail = f"{config.mail.server} did not accept an email within {DELIVERY_TIMEOUT_S:g} s"
        raise Unavailable(detail, remedy="") from None


def _deliver(config: Config, message: EmailMessage) -> None:
    with _connect(config) as server:
        refused = server.send_message(message)
    for address, (code, reply) in refused.items():
        log.warning(
            "the mail server rejected a recipient",
            address=address,
            reply=_format_reply(code, reply),
        )


def check_server(config: Config) -> None:
    """Check that the mail server accepts the sender and all recipients, without sending an email.

    Blocks. Raises `ConfigInvalid` or `Unavailable`.
    """
    mail = config.mail
    with _connect(config) as server:
        replies = [(mail.sender, server.mail(mail.sender))]
        for address in dict.fromkeys(chain(*mail.recipients.values())):
            replies.append((address, server.rcpt(address)))
        server.rset()
    for address, (code, reply) in replies:
        if code >= 300:
            raise Unavailable(
                f"{mail.server} rejected {address}: {_format_reply(code, reply)}",
                remedy=_SETTINGS_REMEDY,
            )


@contextmanager
def _connect(config: Config) -> Iterator[smtplib.SMTP]:
    """Connect and log in to the mail server. Raises `ConfigInvalid` or `Unavailable`."""
    mail = config.mail
    host, port = parse_address("mail.server", mail.server)
    password = config.read_secret("mail.password_file")
    context = Outgoing.from_config(config).create_ssl_context()
    try:
        if mail.security == "tls":
            server: smtplib.SMTP = smtplib.SMTP_SSL(
                host, port, timeout=REPLY_TIMEOUT_S, context=context
            )
        else:
            server = smtplib.SMTP(host, port, timeout=REPLY_TIMEOUT_S)
        try:
            if mail.security == "starttls":
                server.starttls(context=context)
            server.ehlo_or_helo_if_needed()
            if mail.user:
                server.login(mail.user, password)
            yield server
            with suppress(OSError):  # the email has been accepted, even if QUIT fails
                server.quit()
        finally:
            server.close()
    except smtplib.SMTPAuthenticationError as error:  # the reply may echo the password
        raise Unavailable(
            f"{mail.server} rejected the user {mail.user} or the password ({error.smtp_code})",
            remedy=_SETTINGS_REMEDY,
        ) from None
    except smtplib.SMTPRecipientsRefused as error:
        [(address, (code, reply)), *_] = error.recipients.items()
        raise Unavailable(
            f"{mail.server} rejected {address}: {_format_reply(code, reply)}",
            remedy=_SETTINGS_REMEDY,
        ) from None
    except smtplib.SMTPResponseException as error:
        detail = _format_reply(error.smtp_code, error.smtp_error)
        raise Unavailable(f"{mail.server} replied {detail}", remedy=_SETTINGS_REMEDY) from None
    except smtplib.SMTPNotSupportedError as error:
        raise Unavailable(f"{mail.server}: {error}", remedy=_SETTINGS_REMEDY) from None
    except (OSError, UnicodeError) as error:  # includes TLS and smtplib errors
        fault = diagnose(error)
        remedy = _CONNECTION_REMEDIES.get(fault, fault.remedy)
        raise Unavailable(f"{mail.server}: {error}"[:500], remedy=remedy) from None


def _format_reply(code: int, reply: bytes | str) -> str:
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else reply
    return f"{code} {text}"[:REPLY_CHARS_MAX]
