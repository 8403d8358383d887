"""Mails to people, by the server that `[mail]` in `node.toml` names (RFC 5321)."""

import asyncio
import smtplib
import ssl
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from email.message import EmailMessage
from threading import Thread

import structlog

from node.config import Config, parse_address, split_email_addresses
from node.errors import Unavailable
from node.system.files import read_secret

ANSWER_S = 10.0
"""Longest wait for one answer of the mail server."""

MAIL_S = 300.0
"""Longest time for one mail. A server may answer letter by letter."""

SAID_MAX = 200
"""Limit of the characters of its words that errors repeat."""

_SERVER = (
    "Does it run, and does the firewall let this machine reach it? Are `mail.server` and "
    "`mail.security` right?"
)
_SETTINGS = "Correct that in `[mail]`, or let the mail server's operator allow it."

log = structlog.get_logger("concordat")


async def deliver(config: Config, mail: EmailMessage) -> None:
    """Hand a mail to the mail server. Raises ConfigInvalid, Unavailable.

    It has a thread of its own. So nothing else waits for a silent server, nor does a node that
    stops.
    """
    done: Future[None] = Future()
    done.set_running_or_notify_cancel()

    def work() -> None:
        try:
            _deliver(config, mail)
            done.set_result(None)
        except BaseException as error:  # noqa: BLE001 (who waits for the mail gets it)
            done.set_exception(error)

    Thread(target=work, name="mail", daemon=True).start()
    try:
        async with asyncio.timeout(MAIL_S):
            await asyncio.wrap_future(done)
    except TimeoutError:
        why = f"{config.mail.server} has not taken a mail within {MAIL_S:g} s"
        raise Unavailable(why, remedy=_SERVER) from None


def _deliver(config: Config, mail: EmailMessage) -> None:
    with _connected(config) as server:
        refused = server.send_message(mail)
    for address, (code, said) in refused.items():
        log.warning("the mail server refuses an address", address=address, why=_words(code, said))


def try_server(config: Config) -> None:
    """Ask the mail server whether it accepts email for all recipients, and send none.

    Blocks. Raises ConfigInvalid, Unavailable.
    """
    mail = config.mail
    with _connected(config) as server:
        answers = [(mail.sender, server.mail(mail.sender))]
        for address in split_email_addresses(f"{mail.stewards},{mail.delegates}"):
            answers.append((address, server.rcpt(address)))
        server.rset()
    for address, (code, said) in answers:
        if code >= 300:
            raise Unavailable(
                f"{mail.server} refuses {address}: {_words(code, said)}", remedy=_SETTINGS
            )


@contextmanager
def _connected(config: Config) -> Iterator[smtplib.SMTP]:
    """Connect to the mail server, and sign in there. Raises ConfigInvalid, Unavailable."""
    mail = config.mail
    host, port = parse_address("mail.server", mail.server)
    password = mail.user and read_secret("mail.password_file", config.base / mail.password_file)
    context = ssl.create_default_context()
    try:
        if mail.security == "tls":
            server: smtplib.SMTP = smtplib.SMTP_SSL(host, port, timeout=ANSWER_S, context=context)
        else:
            server = smtplib.SMTP(host, port, timeout=ANSWER_S)
        try:
            if mail.security == "starttls":
                server.starttls(context=context)
            server.ehlo_or_helo_if_needed()
            if mail.user:
                server.login(mail.user, password)
            yield server
            with suppress(OSError):  # the mail is there, however the server says goodbye
                server.quit()
        finally:
            server.close()
    except smtplib.SMTPAuthenticationError as error:  # its words may repeat the password
        raise Unavailable(
            f"{mail.server} refuses {mail.user} or the password ({error.smtp_code})",
            remedy=_SETTINGS,
        ) from None
    except smtplib.SMTPRecipientsRefused as error:
        [(address, (code, said)), *_] = error.recipients.items()
        raise Unavailable(
            f"{mail.server} refuses {address}: {_words(code, said)}", remedy=_SETTINGS
        ) from None
    except smtplib.SMTPResponseException as error:
        why = _words(error.smtp_code, error.smtp_error)
        raise Unavailable(f"{mail.server} says {why}", remedy=_SETTINGS) from None
    except (OSError, UnicodeError) as error:  # also of TLS, and of smtplib
        raise Unavailable(f"{mail.server}: {error}"[:500], remedy=_SERVER) from None


def _words(code: int, said: bytes | str) -> str:
    text = said.decode("utf-8", "replace") if isinstance(said, bytes) else said
    return f"{code} {text}"[:SAID_MAX]
