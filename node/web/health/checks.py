"""The health check model, and the checks that do not need a running node.

`concordat-node doctor`, `/readyz`, `/healthz`, `/v1/status` and the metrics all report the same
checks. A node is healthy if no check has failed.

| state     | meaning                                              |
|-----------|------------------------------------------------------|
| `ok`      | No action is needed.                                 |
| `warning` | The node works, but action is needed within days.    |
| `failed`  | Something is not working now.                        |

A running node shows every check that is not `ok` in the Inbox, logs it and sends it by email.
The remaining checks are in `node.web.health.runtime_checks`.
"""

import json
import re
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import tzinfo
from hashlib import sha256
from pathlib import Path
from shlex import join, quote
from traceback import print_exception
from typing import Literal, get_args

from cryptography import x509

from common.file_limits import PEM_FILE
from common.i18n import N_
from common.paths import path_exists
from common.text_files import read_text_file
from contracts.calendars import DAY_MS
from contracts.issuers import Issuer
from ledger.errors import LedgerError
from ledger.timestamps import format_date, format_time
from node.alarms import ALARMS
from node.config import INSTALLED_CONFIG, Config
from node.errors import ConfigInvalid, IdentityInvalid, LocalizedText, NodeError, join_localized
from node.gateway.exchange.vault import check_vault_exists
from node.privacy.oidc.issuer_keys import IssuerStatus
from node.replication.credentials.identity import load_genesis, load_identity, read_disabled_marker
from node.replication.peers import DialFailure
from node.replication.runtime.clock_guard import HOLD_REMEDY, describe_hold
from node.replication.runtime.peer_monitor import format_skew
from node.replication.storage.leveldb import check_store_exists
from node.system.files import FREE_BYTES_MIN, unavailable, write_atomically
from node.system.trusted_time import ClockReading
from node.web.tls_certificate import create_tls_context, tls_files
from node.web.tokens import CREDENTIAL_WARNING_MS, Token, TokenStore

State = Literal["ok", "warning", "failed"]

STATES: tuple[State, ...] = get_args(State)
"""All states, in increasing severity."""


NAMES_MAX = 8
"""Maximum number of names listed in one message."""

PLAIN_WORDS_MAX = 200
"""Maximum number of characters that a message quotes from another node."""

TOKENS_MAX = 20
"""Maximum number of tokens that get a warning or a metric: those that expire first."""

CHECK_TITLES = {
    "alarm": N_("Alarm"),
    "backup": N_("Backup"),
    "certificate": N_("Certificate"),
    "clocks": N_("Clocks"),
    "consents": N_("Consents"),
    "department": N_("Department"),
    "destruction": N_("Destruction of expired data"),
    "disk": N_("Disk"),
    "disk-latency": N_("Disk latency"),
    "elections": N_("Leader elections"),
    "hsm": N_("Hardware security module"),
    "issuers": N_("Identity providers"),
    "keys": N_("Keys"),
    "ledger": N_("Ledger"),
    "mail": N_("Email"),
    "maintenance": N_("Maintenance"),
    "openings": N_("Unopened receipts"),
    "peer-disks": N_("Disks of other nodes"),
    "peers": N_("Other nodes"),
    "providers": N_("Nodes of providers"),
    "public-url": N_("Public URL"),
    "recount": N_("Recounts"),
    "siblings": N_("Copies of tokens and files"),
    "sign-in": N_("My data"),
    "services": N_("Failing services"),
    "source-load": N_("Load on data sources"),
    "sources": N_("Data sources"),
    "tokens": N_("Tokens"),
    "usage-index": N_("Usage indexes"),
    "version": N_("Version"),
    "voters": N_("Voters"),
}
"""The untranslated title of each check of a running node, for pages and emails."""

UNKNOWN_CAUSE_REMEDY = LocalizedText("Look for the cause in the log: `journalctl -u concordat`.")
"""The remedy of a check whose error has none."""


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """The result of one health check.

    Attributes:
        text: What the check found.
        remedy: What to do, in full sentences. Empty only if no action is needed.
        due_ms: Unix time at which the problem stops the service, if that is known.
        department: Set if the check concerns only one department. A hosted department is shown
            only such checks of its own.
    """

    name: str
    state: State
    text: str
    remedy: str = ""
    due_ms: int | None = None
    department: str = field(default="", compare=False)

    def __post_init__(self) -> None:
        if self.state != "ok" and not self.remedy:  # an error of unknown cause has none
            object.__setattr__(self, "remedy", UNKNOWN_CAUSE_REMEDY)

    @property
    def title(self) -> str:
        """The untranslated title."""
        return CHECK_TITLES.get(self.name, self.name)

    @property
    def is_outage(self) -> bool:
        """Whether requests are failing. A service's fault is only a warning for the node itself."""
        return self.state == "failed" or self.name == "services"

    @property
    def key(self) -> str:
        """Identifies a problem while it lasts. It ignores figures, which keep changing."""
        words = f"{self.state} {re.sub('[0-9]+', '', self.text)} {self.remedy}"
        return f"{self.name} {self.department} {sha256(words.encode()).hexdigest()[:16]}"

    def to_json(self) -> dict[str, str]:
        """Return the name, state, text and remedy."""
        return {"name": self.name, "state": self.state, "text": self.text, "remedy": self.remedy}


def is_healthy(checks: Iterable[HealthCheck]) -> bool:
    """Return True if no check has failed."""
    return all(check.state != "failed" for check in checks)


def failed_check(name: str, error: NodeError | LedgerError) -> HealthCheck:
    """Convert an error into a failed check."""
    return HealthCheck(name, "failed", str(error), error.remedy)


@contextmanager
def catch_as_failed_check(name: str, checks: list[HealthCheck]) -> Iterator[None]:
    """Catch any exception in the context, and append it to `checks` as a failed check.

    The traceback of an unexpected exception is printed to standard error.
    """
    try:
        yield
    except (NodeError, LedgerError) as error:
        checks.append(failed_check(name, error))
    except OSError as error:
        checks.append(failed_check(name, unavailable(error)))
    except Exception as error:  # noqa: BLE001 - the other checks must still run
        print_exception(error)
        text = f"internal error in this check: {type(error).__name__}: {error}"
        remedy = "Report it to Concordat's developers, with the traceback on standard error."
        checks.append(HealthCheck(name, "failed", text, remedy))


def format_names(names: Sequence[str]) -> str:
    """Join up to `NAMES_MAX` names, followed by the number of remaining ones."""
    text = join_localized(names[:NAMES_MAX])
    more = len(names) - NAMES_MAX
    return LocalizedText("%(names)s and %(more)s more", names=text, more=more) if more > 0 else text


def to_plain_words(text: str) -> str:
    """Reduce a text that another node can influence, so that it has no link or command."""
    return " ".join(re.findall("[A-Za-z0-9_-]+[,:]?", text))[:PLAIN_WORDS_MAX]


def format_command(config: Config, *arguments: str) -> str:
    """Return a `concordat-node` command for this configuration, which works in any directory."""
    path = config.file.parent.resolve() / config.file.name
    options = () if path == INSTALLED_CONFIG else ("--config", str(path))
    return join(["concordat-node", *arguments, *options])


def run_local_checks(
    config: Config, hosted_configs: Sequence[Config] = (), *, now_ms: int
) -> list[HealthCheck]:
    """Check the keys, certificates, tokens, disks and backup. Blocks on file I/O."""
    checks: list[HealthCheck] = []
    for name, check in (
        ("keys", lambda config, _: check_keys(config)),
        ("certificate", _check_certificate),
        ("disk", _check_disks),
        ("backup", check_backup),
    ):
        with catch_as_failed_check(name, checks):
            checks.append(check(config, now_ms))
    checks += _check_credentials(config, now_ms)
    # They stop only that department, so they must not mark the whole node as unhealthy.
    checks += [
        replace(check, state="warning") if check.state == "failed" else check
        for hosted in hosted_configs
        for check in _check_credentials(hosted, now_ms)
    ]
    return checks


def _check_credentials(config: Config, now_ms: int) -> list[HealthCheck]:
    checks: list[HealthCheck] = []
    with catch_as_failed_check("tokens", checks):
        checks.extend(_check_tokens(config, now_ms))
    with catch_as_failed_check("certificate", checks):
        checks.extend(_check_client_certificates(config, now_ms))
    return checks


def check_keys(config: Config) -> HealthCheck:
    """Check the keys against the genesis. Raises `NodeError` or `LedgerError` if they differ."""
    keys = config.path(config.node.keys)
    with suppress(FileNotFoundError):
        (keys / "record.key").stat()  # keys in an inaccessible directory would count as disabled
    marker = read_disabled_marker(keys)
    if marker is not None:
        status, detail = marker
        return HealthCheck(
            "keys",
            "failed",
            LocalizedText(
                "this node's keys are disabled (%(why)s): %(detail)s", why=status, detail=detail
            ),
            ALARMS[status].remedy if status in ALARMS else ALARMS["rolled-back"].remedy,
        )
    node_id = load_identity(keys).node_id
    department = config.node.department
    text = LocalizedText("node %(node)s of %(who)s", node=node_id.hex()[:16], who=department)
    for entry in load_genesis(config.path(config.node.genesis)).genesis.departments:
        if any(node.node_id == node_id for node in entry.nodes):
            if entry.department != department:
                raise IdentityInvalid(
                    f"the genesis lists this node under {entry.department}, not {department}",
                    remedy="Check node.department and the key directory.",
                )
            return HealthCheck("keys", "ok", text)
    not_in_genesis = LocalizedText(
        "%(node)s; not in the genesis; it is a member if admitted by a governance vote", node=text
    )
    return HealthCheck("keys", "ok", not_in_genesis)


def certificate_expiry_ms(config: Config) -> int | None:
    """Return the earliest expiry in the HTTP certificate chain, or None without TLS.

    Raises:
        ConfigInvalid: The certificate is unusable.
    """
    files = tls_files(config)
    if not files:
        return None
    certificate_file, key_file = files
    create_tls_context(certificate_file, key_file)  # raises if the pair is unusable
    return _read_expiry_ms(certificate_file)


def _read_expiry_ms(certificate_file: Path) -> int:
    try:
        chain = x509.load_pem_x509_certificates(read_text_file(certificate_file, PEM_FILE))
        return min(int(certificate.not_valid_after_utc.timestamp() * 1000) for certificate in chain)
    except ValueError:
        raise ConfigInvalid(
            f"cannot read the expiry date of {certificate_file}",
            remedy="Convert each of its certificates with `openssl x509`, so that it begins with "
            "BEGIN CERTIFICATE.",
        ) from None


def check_expiry(
    name: str, subject: str, remedy: str, *, expires_ms: int, now_ms: int, zone: tzinfo
) -> HealthCheck:
    """Warn from `CREDENTIAL_WARNING_MS` before a token or certificate expires, and then fail."""
    values = {"what": subject, "time": format_time(expires_ms, zone)}
    if expires_ms <= now_ms:
        text = LocalizedText("%(what)s expired on %(time)s, and is no longer accepted", **values)
        return HealthCheck(name, "failed", text, remedy, expires_ms)
    if expires_ms <= now_ms + CREDENTIAL_WARNING_MS:
        text = LocalizedText("%(what)s expires on %(time)s", **values)
        return HealthCheck(name, "warning", text, remedy, expires_ms)
    day = format_date(expires_ms, zone)
    return HealthCheck(
        name, "ok", LocalizedText("%(what)s is valid until %(day)s", what=subject, day=day)
    )


def _describe_renewal(certificate_file: Path, key_file: Path) -> str:
    return LocalizedText(
        "Obtain a new certificate, and install it with `cp NEW.crt %(certificate)s` and "
        "`cp NEW.key %(key)s`. Then run `systemctl reload concordat`.",
        certificate=quote(str(certificate_file)),
        key=quote(str(key_file)),
    )


def _check_certificate(config: Config, now_ms: int) -> HealthCheck:
    expires_ms = certificate_expiry_ms(config)
    if expires_ms is None:
        text = LocalizedText("none: applications use plain HTTP, or a proxy terminates TLS")
        return HealthCheck("certificate", "ok", text)
    subject, remedy = config.http.tls_certificate, _describe_renewal(*tls_files(config))
    return check_expiry(
        "certificate",
        subject,
        remedy,
        expires_ms=expires_ms,
        now_ms=now_ms,
        zone=config.console.zone,
    )


def _check_client_certificates(config: Config, now_ms: int) -> Iterator[HealthCheck]:
    """Check the certificates with which the node authenticates to its sources."""
    for name, table in config.sources.items():
        try:
            files = config.base / table["certificate_file"], config.base / table["key_file"]
            expires_ms = _read_expiry_ms(files[0])
        except KeyError, TypeError, OSError:  # it has none, or the `sources` check reports it
            continue
        subject = LocalizedText("the client certificate of the source %(name)s", name=name)
        remedy = _describe_renewal(*files)
        check = check_expiry(
            "certificate",
            subject,
            remedy,
            expires_ms=expires_ms,
            now_ms=now_ms,
            zone=config.console.zone,
        )
        yield replace(check, department=config.node.department)


def _list_tokens_by_expiry(config: Config) -> list[Token]:
    tokens = TokenStore(config.base / config.node.tokens).all()
    return sorted(tokens, key=lambda token: token.expires_at_ms)


def _check_tokens(config: Config, now_ms: int) -> Iterator[HealthCheck]:
    """Yield a check for each token that expires soon or has expired, or else one for all."""
    department, tokens = config.node.department, _list_tokens_by_expiry(config)
    expiring = [token for token in tokens if token.expires_soon(now_ms)]
    # Tokens that expired long ago must not crowd out one that is about to stop an application.
    expiring.sort(key=lambda token: abs(token.expires_at_ms - now_ms))
    for token in expiring[:TOKENS_MAX]:
        subject = LocalizedText("the token %(name)s of %(who)s", name=token.name, who=department)
        remedy = LocalizedText(
            "Give its user a new token, or revoke it if nobody needs it. This command prints the "
            "new one: `%(command)s`",
            command=format_command(config, "token", "rotate", token.name),
        )
        check = check_expiry(
            "tokens",
            subject,
            remedy,
            expires_ms=token.expires_at_ms,
            now_ms=now_ms,
            zone=config.console.zone,
        )
        yield replace(check, department=department)
    if len(expiring) > TOKENS_MAX:
        text = LocalizedText(
            "further tokens of %(who)s that expire soon or have expired: %(count)s",
            who=department,
            count=len(expiring) - TOKENS_MAX,
        )
        remedy = LocalizedText(
            "List them with `%(command)s`, and rotate or revoke each.",
            command=format_command(config, "token", "list"),
        )
        yield HealthCheck("tokens", "warning", text, remedy, department=department)
    if not tokens:
        text = LocalizedText("%(who)s has none, so no application can connect yet", who=department)
        yield HealthCheck("tokens", "ok", text, department=department)
    elif not expiring:
        text = LocalizedText(
            "%(who)s has %(count)s; the first expires on %(day)s",
            who=department,
            count=len(tokens),
            day=format_date(tokens[0].expires_at_ms, config.console.zone),
        )
        yield HealthCheck("tokens", "ok", text, department=department)


# Backups.

REPORTED_JUMP_MS_MIN = 600_000
"""The smallest lead of the system clock over the trusted time that causes a warning."""

BACKUP_FILE = "last-backup"
"""A file in the `node.spool` directory with the Unix time of the last backup, in milliseconds."""

COPY_FAILED_FILE = "ledger-copy-failed"
"""A file in the `node.spool` directory that exists if the last ledger copy failed."""

BACKUP_STALE_MS = 3 * DAY_MS
"""Age of the last backup at which the check starts to warn."""


def read_last_backup_ms(config: Config) -> int | None:
    """Return the Unix time of the last backup, or None if it is unknown."""
    try:
        return int((config.path(config.node.spool) / BACKUP_FILE).read_text("ascii"))
    except OSError, ValueError:
        return None


def check_backup(config: Config, now_ms: int) -> HealthCheck:
    """Check the age of a department's last backup. Blocks on file I/O."""
    last_backup_ms = read_last_backup_ms(config)
    command = format_command(config, "backup", "FILE")
    remedy = LocalizedText(
        "Make a backup now, and schedule the next ones: `%(command)s`", command=command
    )
    if last_backup_ms is None:
        return HealthCheck("backup", "warning", LocalizedText("none has been made yet"), remedy)
    text = LocalizedText(
        "the last one was made on %(day)s", day=format_date(last_backup_ms, config.console.zone)
    )
    if now_ms - last_backup_ms >= BACKUP_STALE_MS:
        return HealthCheck("backup", "warning", text, remedy)
    with suppress(FileNotFoundError):
        failed_s = (config.path(config.node.spool) / COPY_FAILED_FILE).stat().st_mtime
        if now_ms - failed_s * 1000 < BACKUP_STALE_MS:  # otherwise copies were turned off
            text = LocalizedText("the last copy of the ledger failed, so a restore would be slower")
            remedy = LocalizedText("Run `%(command)s`, which shows the cause.", command=command)
            return HealthCheck("backup", "warning", text, remedy)
    return HealthCheck("backup", "ok", text)


# Peers and their clocks, as seen by a running node or by `concordat-node doctor`.


@dataclass(frozen=True, slots=True)
class PeerState:
    """The connection state of another member's node.

    Attributes:
        dial_failure: Why it is not connected, or None if it is.
        skew_ms: How far its clock is ahead of this node's. 0 if within the tolerance.
    """

    department: str
    address: str
    dial_failure: DialFailure | None
    skew_ms: int = 0


def check_peers(peers: Sequence[PeerState]) -> HealthCheck:
    """Check the peer connections. A department is connected if any of its nodes is."""
    departments = sorted({peer.department for peer in peers})
    connected = sorted({peer.department for peer in peers if peer.dial_failure is None})
    if not peers:
        return HealthCheck("peers", "ok", LocalizedText("this node is the only one"))
    unreachable = [(peer, peer.dial_failure) for peer in peers if peer.dial_failure is not None]
    if not unreachable:
        return HealthCheck(
            "peers", "ok", LocalizedText("connected: %(names)s", names=format_names(connected))
        )
    problems = [
        LocalizedText(
            "%(who)s at %(address)s: %(why)s", who=peer.department, address=peer.address, why=reason
        )
        for peer, (reason, _) in unreachable
    ]
    text = LocalizedText(
        "%(count)s of %(all)s other departments connected. Not connected: %(names)s",
        count=len(connected),
        all=len(departments),
        names=format_names(problems),
    )
    remedy = max((dial_failure.remedy for _, dial_failure in unreachable), key=len)
    return HealthCheck("peers", "warning" if connected else "failed", text, remedy)


def check_issuers(issuers: Sequence[IssuerStatus]) -> list[HealthCheck]:
    """Return the outcome of the latest fetch from each identity provider, and unusable claims."""
    checks = []
    for url, key_count, error, advice, claim_error in issuers:
        remedy = LocalizedText(advice) if advice else ""
        if error and key_count:
            text = LocalizedText(
                "the keys of %(url)s cannot be refreshed, and expire within an hour: %(why)s",
                url=url,
                why=error,
            )
            checks.append(HealthCheck("issuers", "warning", text, remedy))
        elif error:
            text = LocalizedText("sign-ins at %(url)s are refused: %(why)s", url=url, why=error)
            checks.append(HealthCheck("issuers", "failed", text, remedy))
        elif key_count:
            text = LocalizedText("the signing keys of %(url)s are available", url=url)
            checks.append(HealthCheck("issuers", "ok", text))
        if claim_error:
            text = LocalizedText(
                "the latest sign-in at %(url)s was refused: %(why)s", url=url, why=claim_error
            )
            remedy = LocalizedText(
                "Compare the provider with docs/reference/identity-providers.md, and ask which "
                "scope puts a missing claim into ID tokens. Correct the issuer's description with "
                "`concordat consortium propose add-issuer`."
            )
            checks.append(HealthCheck("sign-in", "warning", text, remedy))
    return checks


def check_portal_issuer(config: Config, portal_issuers: Sequence[Issuer]) -> list[HealthCheck]:
    """Return a failed check if the node serves My data, but does not name an approved issuer."""
    console, urls = config.console, [issuer.url for issuer in portal_issuers]
    if not (urls and console.enabled and console.public_url) or console.my_data_issuer in urls:
        return []
    if console.my_data_issuer:
        text = LocalizedText(
            "console.my_data_issuer is %(url)s, which the consortium has not approved",
            url=console.my_data_issuer,
        )
    else:
        text = LocalizedText(
            "nobody can sign in to /my-data, because console.my_data_issuer is not set"
        )
    remedy = LocalizedText(
        "Set console.my_data_issuer to an approved issuer, and console.my_data_secret_file to the "
        "client secret there, if any. Restart the node. The ledger lists: %(urls)s",
        urls=", ".join(urls),
    )
    return [HealthCheck("sign-in", "failed", text, remedy)]


def check_trusted_time(reading: ClockReading) -> HealthCheck | None:
    """Report a system clock that is far from the trusted time, or return None."""
    if reading.is_on_hold:
        return HealthCheck("clocks", "failed", describe_hold(reading), HOLD_REMEDY)
    if not reading.is_far_behind:
        return None
    text = LocalizedText(
        "this machine's clock shows %(clock)s, long before the last time that this node trusts, "
        "%(trusted)s",
        clock=format_time(reading.system_ms),
        trusted=format_time(reading.trusted_ms),
    )
    remedy = LocalizedText(
        "If the clock is wrong, correct it. If it is right, run `concordat-node confirm-time`, "
        "so that the node notices forward jumps again."
    )
    return HealthCheck("clocks", "failed", text, remedy)


def check_clock_jump(reading: ClockReading) -> HealthCheck | None:
    """Report a forward jump that a running node has followed, or return None."""
    if reading.system_ms - reading.trusted_ms < REPORTED_JUMP_MS_MIN:
        return None
    text = LocalizedText(
        "this machine's clock has jumped ahead, or the machine was suspended. It now shows "
        "%(clock)s",
        clock=format_time(reading.system_ms),
    )
    remedy = LocalizedText(
        "If that time is wrong, correct the clock and its time server at once. Otherwise this "
        "warning ends by itself within nine hours."
    )
    return HealthCheck("clocks", "warning", text, remedy)


def check_clocks(peers: Sequence[PeerState], *, own_skew_ms: int, tolerance_ms: int) -> HealthCheck:
    """Check for clock skew. `own_skew_ms` is this node's lead over the majority, or 0."""
    if own_skew_ms:
        text = LocalizedText(
            "this machine's clock is %(apart)s those of most other nodes",
            apart=format_skew(own_skew_ms),
        )
        remedy = LocalizedText(
            "Correct it with `chronyc makestep`, or install chrony to keep it synchronized. "
            "Until then this node's records may be refused."
        )
        return HealthCheck("clocks", "failed", text, remedy)
    skewed = [
        LocalizedText(
            "%(who)s's clock is %(apart)s this machine's",
            who=peer.department,
            apart=format_skew(peer.skew_ms),
        )
        for peer in peers
        if peer.skew_ms
    ]
    if skewed:
        remedy = LocalizedText(
            "Compare both clocks with a time server, and ask that department's operator to "
            "correct theirs."
        )
        return HealthCheck("clocks", "warning", format_names(skewed), remedy)
    if all(peer.dial_failure is not None for peer in peers):
        return HealthCheck("clocks", "ok", LocalizedText("no other node to compare with"))
    within = f"{tolerance_ms / 1000:g}"
    text = LocalizedText("within %(seconds)s s of the other nodes'", seconds=within)
    return HealthCheck("clocks", "ok", text)


# Disks: current free space, and a forecast of when each disk will be full.
#
# A running node samples the free space. The decrease since the oldest sample gives the rate.

FREE_SPACE_FILE = "free-space.json"
"""The file of free space samples, in the `node.spool` directory."""

SAMPLE_INTERVAL_MS = DAY_MS // 4
"""Time between two samples."""

SAMPLES_MAX = 56
"""Maximum number of samples retained, which covers two weeks."""

FULL_SOON_MS = 30 * DAY_MS
"""The check warns if a disk will be full within this time, and fails within a tenth of it."""


@dataclass(frozen=True, slots=True)
class Disk:
    """The disk that holds a directory. `name` is the directory's setting in `[node]`."""

    name: str
    directory: Path
    free_bytes: int
    size_bytes: int


def list_disks(config: Config) -> list[Disk]:
    """Return the distinct disks of the ledger store and the spool."""
    by_device: dict[int, Disk] = {}
    for name in ("data", "spool"):
        directory = config.path(getattr(config.node, name))
        existing = next(path for path in (directory, *directory.parents) if path_exists(path))
        usage = shutil.disk_usage(existing)
        by_device.setdefault(existing.stat().st_dev, Disk(name, directory, usage.free, usage.total))
    return list(by_device.values())


def sample_free_space(config: Config, *, now_ms: int) -> None:
    """Record a free space sample if one is due. Raises `Unavailable`."""
    samples = _load_samples(config)
    if samples:
        last_sample_ms, _ = samples[-1]
        if 0 <= now_ms - last_sample_ms < SAMPLE_INTERVAL_MS:
            return
    samples = [(time_ms, free_bytes) for time_ms, free_bytes in samples if time_ms < now_ms]
    samples.append((now_ms, {disk.name: disk.free_bytes for disk in list_disks(config)}))
    path = config.path(config.node.spool) / FREE_SPACE_FILE
    write_atomically(path, json.dumps(samples[-SAMPLES_MAX:]).encode(), mode=0o600)


def _load_samples(config: Config) -> list[tuple[int, Mapping[str, int]]]:
    """Return the samples, oldest first, or none if the file is missing or corrupt."""
    try:
        samples = json.loads((config.path(config.node.spool) / FREE_SPACE_FILE).read_bytes())
        return [
            (int(time_ms), {str(name): int(free) for name, free in by_name.items()})
            for time_ms, by_name in samples
        ]
    except OSError, ValueError, TypeError, AttributeError:
        return []


def forecast_full_ms(
    disk: Disk, samples: Iterable[tuple[int, Mapping[str, int]]], *, now_ms: int
) -> int:
    """Return the Unix time at which a disk will be full, or 0 if it is not known to be filling.

    Args:
        samples: Earlier times with the free bytes per disk, oldest first. A forecast needs a sample
            that is at least a day old.
    """
    for time_ms, free_bytes in samples:
        if disk.name in free_bytes and now_ms - time_ms >= DAY_MS:
            lost_bytes = free_bytes[disk.name] - disk.free_bytes
            if lost_bytes <= 0:
                return 0
            return now_ms + disk.free_bytes * (now_ms - time_ms) // lost_bytes
    return 0


def check_directories(config: Config) -> None:
    """Raise `StoreMissing` if the ledger store or the vault has been removed.

    A running node would not notice otherwise, and would keep writing to the deleted files.
    """
    keys = config.path(config.node.keys)
    check_vault_exists(config.path(config.node.spool) / "vault", keys=keys)
    check_store_exists(config.path(config.node.data), keys=keys)


def _check_disks(config: Config, now_ms: int) -> HealthCheck:
    check_directories(config)
    samples = _load_samples(config)
    checks = [
        _check_disk(disk, samples, now_ms, config.console.zone) for disk in list_disks(config)
    ]
    worst = max(checks, key=lambda check: STATES.index(check.state))
    return replace(worst, text=join_localized([check.text for check in checks]))


def _check_disk(
    disk: Disk, samples: Iterable[tuple[int, Mapping[str, int]]], now_ms: int, zone: tzinfo
) -> HealthCheck:
    text = LocalizedText(
        "%(free)s of %(size)s free at %(directory)s",
        free=_format_size(disk.free_bytes),
        size=_format_size(disk.size_bytes),
        directory=disk.directory,
    )
    full_at_ms = forecast_full_ms(disk, samples, now_ms=now_ms)
    if full_at_ms:
        text = LocalizedText(
            "%(free)s, enough until about %(day)s", free=text, day=format_date(full_at_ms, zone)
        )
    remaining_ms = full_at_ms - now_ms if full_at_ms else FULL_SOON_MS
    is_failed = disk.free_bytes < FREE_BYTES_MIN or remaining_ms < FULL_SOON_MS // 10
    if not is_failed and remaining_ms >= FULL_SOON_MS:
        return HealthCheck("disk", "ok", text)
    mount = next(path for path in (disk.directory, *disk.directory.parents) if path.is_mount())
    remedy = LocalizedText(
        "Enlarge the disk, or delete files that are not the node's: `du -xh --max-depth=3 "
        "%(mount)s` shows what uses the space. A node stops when its disk is full.",
        mount=quote(str(mount)),
    )
    return HealthCheck(
        "disk", "failed" if is_failed else "warning", text, remedy, full_at_ms or None
    )


def _format_size(size_bytes: int) -> str:
    return f"{size_bytes / 1e9:.1f} GB" if size_bytes >= 1e9 else f"{size_bytes // 10**6} MB"


# The values behind the checks, for the metrics.


@dataclass(frozen=True, slots=True)
class LocalStats:
    """The values behind the file-based checks. Times are Unix milliseconds, or None if unknown.

    Attributes:
        certificate_ms: Expiry of the HTTP certificate.
        tokens: Expiry by token name, for the `TOKENS_MAX` tokens that expire next.
        backup_ms: Time of the last backup.
    """

    certificate_ms: int | None
    tokens: Mapping[str, int]
    backup_ms: int | None
    disks: Sequence[Disk]


def read_local_stats(config: Config, now_ms: int) -> LocalStats:
    """Read the values behind the file-based checks, omitting any that cannot be read."""
    certificate_ms: int | None = None
    tokens: list[Token] = []
    disks: list[Disk] = []
    with suppress(NodeError, OSError, ValueError):
        certificate_ms = certificate_expiry_ms(config)
    with suppress(NodeError):
        tokens = _list_tokens_by_expiry(config)
    with suppress(OSError):
        disks = list_disks(config)
    # Expired tokens must not crowd out one that is about to stop an application.
    tokens.sort(key=lambda token: token.expires_at_ms <= now_ms)
    expiries = {token.name: token.expires_at_ms for token in tokens[:TOKENS_MAX]}
    return LocalStats(certificate_ms, expiries, read_last_backup_ms(config), disks)
