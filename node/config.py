"""The node's configuration: one TOML file. Every key has a unit, a default and a check.

Paths are relative to the file. An unknown key is an error that names the nearest right one, so a
misspelt limit never silently stays at its default.
"""

import ipaddress
import re
import tomllib
from collections.abc import Mapping
from dataclasses import MISSING, dataclass, field, fields, replace
from pathlib import Path
from typing import Annotated, Any, Literal, TypeVar, get_args, get_origin
from zoneinfo import ZoneInfo

import msgspec
from msgspec import Meta

from consensus import Settings
from consensus.messages import PROTOCOL_VERSION
from consensus.types import Tick
from ledger.errors import Malformed
from ledger.notes import COSIGNATURE_TYPE
from ledger.witnesses import VerifierKey, parse_verifier_key
from node.errors import ConfigInvalid, did_you_mean
from node.replica.settings import IntakeLimits, QueueLimits, ReplicaSettings
from node.roles import READERS
from node.system.files import unavailable

T = TypeVar("T")

_PORT = re.compile(r"[0-9]{1,5}")


def _setting(default: Any, meaning: str) -> Any:
    return field(default=default, metadata={"meaning": meaning})


@dataclass(frozen=True, slots=True)
class NodeSection:
    """The node's department, and the paths of its files."""

    department: str = _setting("", "the department's short name, as in genesis; required")
    genesis: str = _setting("genesis.json", "the genesis file")
    keys: str = _setting("keys", "the folder of private keys; never part of a backup")
    data: str = _setting("data", "the folder of the ledger's store")
    tokens: str = _setting("tokens.json", "the file of hashed bearer tokens")
    spool: str = _setting("spool", "the folder of the encrypted vault and results under way")
    backups_for: str = _setting(
        "", "the public key that backups are encrypted for, `age1…`; `init` names the recovery key"
    )


@dataclass(frozen=True, slots=True)
class RpcSection:
    """Settings of the connections with peers."""

    listen: str = _setting("0.0.0.0:7400", "address and port for peers, TLS 1.3")
    address: str = _setting(
        "", "host:port under which peers reach this node, if it has moved; empty: as enrolled"
    )
    tick_ms: Annotated[int, Meta(ge=5)] = _setting(50, "length of a consensus tick, milliseconds")
    election_ticks: Annotated[int, Meta(ge=4)] = _setting(
        10, "ticks without a leader before a campaign"
    )
    protocol_version: Annotated[int, Meta(ge=1)] = _setting(
        PROTOCOL_VERSION, "newest version spoken with peers"
    )
    queue_messages_max: Annotated[int, Meta(ge=16)] = _setting(
        4_096, "messages that wait for one peer"
    )
    queue_bytes_max: Annotated[int, Meta(ge=33_554_432)] = _setting(
        67_108_864, "bytes that wait for one peer"
    )
    clock_tolerance_ms: Annotated[int, Meta(ge=1_000)] = _setting(
        2_000, "how far a peer's clock may be off before that is an alarm, milliseconds"
    )


@dataclass(frozen=True, slots=True)
class HttpSection:
    """Settings of the HTTP interface for apps."""

    listen: str = _setting("127.0.0.1:8400", "address and port for apps")
    tls_certificate: str = _setting("", "PEM file; empty for plain HTTP behind a proxy")
    tls_key: str = _setting("", "PEM file of the certificate's key")
    trusted_proxies: str = _setting(
        "127.0.0.1, ::1",
        "proxies whose X-Forwarded-* headers are honoured: addresses or networks, comma-separated",
    )
    body_bytes_max: Annotated[int, Meta(ge=4_096)] = _setting(
        4_194_304, "largest request body, bytes"
    )
    wait_timeout_ms: Annotated[int, Meta(ge=100)] = _setting(
        10_000, "longest wait for certification"
    )
    page_max: Annotated[int, Meta(ge=1)] = _setting(500, "most items in one page of a list")
    connections_max: Annotated[int, Meta(ge=8)] = _setting(
        4_096, "connections at once; never more than half of the file descriptors"
    )
    requests_max: Annotated[int, Meta(ge=2)] = _setting(
        1_000, "requests that write or exchange at once"
    )
    reads_max: Annotated[int, Meta(ge=2)] = _setting(64, "other requests at once")
    streams_max: Annotated[int, Meta(ge=1)] = _setting(100, "event streams open at once")


@dataclass(frozen=True, slots=True)
class LimitsSection:
    """Limits of work under way. Beyond them requests are refused with Retry-After."""

    block_records_max: Annotated[int, Meta(ge=1)] = _setting(500, "records in one proposed block")
    log_entries_kept: Annotated[int, Meta(ge=10)] = _setting(
        1_000, "certified entries kept in the Raft log"
    )
    waiting_records_max: Annotated[int, Meta(ge=10)] = _setting(
        20_000, "own records not yet in a block"
    )
    waiting_bytes_max: Annotated[int, Meta(ge=8_388_608)] = _setting(67_108_864, "their bytes")
    queue_records_max: Annotated[int, Meta(ge=10)] = _setting(40_000, "records a leader queues")
    queue_bytes_max: Annotated[int, Meta(ge=8_388_608)] = _setting(134_217_728, "their bytes")
    exchanges_in_flight_max: Annotated[int, Meta(ge=1)] = _setting(
        2_000, "exchanges served or asked at once; one department or app gets half"
    )
    result_rows_max: Annotated[int, Meta(ge=1)] = _setting(10_000, "rows in one exchange")
    result_bytes_max: Annotated[int, Meta(ge=1_024)] = _setting(16_777_216, "bytes in one exchange")
    spool_bytes_max: Annotated[int, Meta(ge=1_048_576)] = _setting(
        4_294_967_296, "results under way, each side"
    )
    source_timeout_ms: Annotated[int, Meta(ge=100)] = _setting(5_000, "longest wait for a source")


@dataclass(frozen=True, slots=True)
class WitnessSection:
    """How this node asks external witnesses to cosign its checkpoints (C2SP tlog-witness)."""

    interval_ms: Annotated[int, Meta(ge=1_000)] = _setting(
        60_000, "time between two rounds of asking witnesses"
    )
    timeout_ms: Annotated[int, Meta(ge=100)] = _setting(10_000, "longest wait for one witness")


@dataclass(frozen=True, slots=True)
class ConsoleSection:
    """Settings of the pages for people in the browser."""

    enabled: bool = _setting(True, "serve the pages under /console at `http.listen`")
    time_zone: str = _setting(
        "", "time zone of the times shown, as Asia/Shanghai; empty: the machine's"
    )
    address: str = _setting("", "address of the pages, as https://data.example")
    issuer: str = _setting(
        "", "the department's OpenID Connect provider, a URL; empty: people sign in with tokens"
    )
    client_id: str = _setting("", "the name of this program at the provider")
    client_secret_file: str = _setting("", "the file of its secret there, mode 0600")
    scope: str = _setting("openid profile", "what the provider is asked for")
    role_claim: str = _setting("groups", "the claim with a person's groups, as realm_access.roles")
    my_data_secret_file: str = _setting(
        "", "the file of the secret of /my-data at the issuer that the ledger names, mode 0600"
    )


@dataclass(frozen=True, slots=True)
class MailSection:
    """Settings of the mails that say what waits for people of the department."""

    server: str = _setting("", "the mail server, as mail.example:587; empty: no mails")
    security: Literal["starttls", "tls", "none"] = _setting(
        "starttls", "`starttls`, `tls` from the first byte on, or `none`"
    )
    sender: str = _setting("", "the address from which the mails come")
    stewards: str = _setting(
        "", "addresses of those who decide about requests, with commas between"
    )
    delegates: str = _setting("", "addresses of those who vote on proposals, with commas between")
    user: str = _setting("", "the name of this node at the mail server; empty: it needs none")
    password_file: str = _setting("", "the file of the password there, mode 0600")
    language: Literal["en", "zh-Hans"] = _setting("en", "language of the mails, `en` or `zh-Hans`")


@dataclass(frozen=True, slots=True)
class Config:
    """The whole configuration. sources: as `node.sources` reads it.

    file: absolute path of the file. It may be a link whose target changes. Paths in the
    configuration are relative to the folder of the file to which it leads.
    witnesses: verifier keys of external witnesses, by URL.
    consoles: addresses of other departments' pages, by department.
    guests: folders of the departments that this node hosts, by department. Each has a `node.toml`.
    roles: of people who sign in at the department's provider, by their groups there.
    """

    node: NodeSection
    rpc: RpcSection
    http: HttpSection
    limits: LimitsSection
    witness: WitnessSection
    console: ConsoleSection
    mail: MailSection
    peers: Mapping[str, str]
    witnesses: Mapping[str, tuple[VerifierKey, ...]]
    guests: Mapping[str, str]
    consoles: Mapping[str, str]
    roles: Mapping[str, str]
    sources: Mapping[str, Any]
    file: Path

    @property
    def base(self) -> Path:
        """The folder of the configuration file, with links followed now."""
        return self.file.resolve().parent

    def path(self, value: str) -> Path:
        """Return the absolute path of a file that the node opens once, with links followed now.

        For files that may be renewed, join `base` and the value.
        """
        return (self.base / value).resolve()


SECTIONS: dict[str, type] = {
    "node": NodeSection,
    "rpc": RpcSection,
    "http": HttpSection,
    "limits": LimitsSection,
    "witness": WitnessSection,
    "console": ConsoleSection,
    "mail": MailSection,
}

_TABLES = ("peers", "sources", "witnesses", "guests", "consoles", "roles")
"""Sections whose keys are names."""


def load_config(path: Path) -> Config:
    """Read and check a configuration file. Raises ConfigInvalid with file and key."""
    try:
        content = tomllib.loads(path.read_text(encoding="utf-8"))
    except FileNotFoundError as error:
        raise ConfigInvalid(
            f"cannot read {path}: {error.strerror}",
            remedy="Name the node's configuration with --config, or go to its folder first. If "
            "that folder is lost, `concordat-node restore` makes a new node from a backup.",
        ) from None
    except OSError as error:
        remedy = unavailable(error).remedy
        raise ConfigInvalid(f"cannot read {path}: {error.strerror}", remedy=remedy) from None
    except (tomllib.TOMLDecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ConfigInvalid(f"{path} is not TOML: {error}") from None
    known = [*SECTIONS, *_TABLES]
    for name in content:
        if name not in known:
            raise ConfigInvalid(f"{path}: unknown section [{name}]{did_you_mean(name, known)}")
    sections: dict[str, Any] = {
        name: parse_table(f"{path}: {name}", content.get(name, {}), section)
        for name, section in SECTIONS.items()
    }
    config = Config(
        **sections,
        peers=_peers(path, content.get("peers", {})),
        witnesses=_witnesses(path, content.get("witnesses", {})),
        guests=_string_table(path, "guests", content.get("guests", {})),
        consoles=_consoles(path, content.get("consoles", {})),
        roles=_string_table(path, "roles", content.get("roles", {})),
        sources=parse_value(f"{path}: sources", content.get("sources", {}), dict),
        file=path.absolute(),
    )
    if not config.node.department:
        raise ConfigInvalid(f"{path}: node.department is missing")
    for name, address in (("rpc.listen", config.rpc.listen), ("http.listen", config.http.listen)):
        check_address(f"{path}: {name}", address)
    if config.rpc.address:
        check_address(f"{path}: rpc.address", config.rpc.address)
    if bool(config.http.tls_certificate) != bool(config.http.tls_key):
        raise ConfigInvalid(f"{path}: http.tls_certificate and http.tls_key belong together")
    try:
        trusted_networks(config.http.trusted_proxies)
    except ValueError as error:
        raise ConfigInvalid(f"{path}: http.trusted_proxies: {error}") from None
    _check_console(path, config)
    if config.mail.server:
        _check_mail(path, config)
    return config


def renewed(running: Config, wanted: Config) -> tuple[Config, list[str]]:
    """Return a running node's configuration after its file has changed.

    Addresses of peers, sources and settings of [http] count at once, except where it listens and
    whether with TLS. Also returns the names of settings that count only from the next start.
    """
    http = replace(wanted.http, listen=running.http.listen)
    if bool(http.tls_certificate) != bool(running.http.tls_certificate):
        files = {name: getattr(running.http, name) for name in ("tls_certificate", "tls_key")}
        http = replace(http, **files)
    config = replace(running, http=http, peers=wanted.peers, sources=wanted.sources)
    late = [name for name in _TABLES if getattr(config, name) != getattr(wanted, name)]
    for section, form in SECTIONS.items():
        now, then = getattr(config, section), getattr(wanted, section)
        late += [
            f"{section}.{entry.name}"
            for entry in fields(form)
            if getattr(now, entry.name) != getattr(then, entry.name)
        ]
    return config, late


HEARTBEATS = 3
"""Heartbeats to each voter within an election timeout. TCP repeats lost ones."""


def replica_settings(config: Config) -> ReplicaSettings:
    """Return the replica's part of a configuration."""
    limits, rpc = config.limits, config.rpc
    return ReplicaSettings(
        consensus=Settings(
            election_ticks=Tick(rpc.election_ticks),
            heartbeat_ticks=Tick(max(1, rpc.election_ticks // HEARTBEATS)),
        ),
        block_records_max=limits.block_records_max,
        log_entries_kept=limits.log_entries_kept,
        intake=IntakeLimits(
            waiting=QueueLimits(limits.waiting_records_max, limits.waiting_bytes_max, 20),
            queue=QueueLimits(limits.queue_records_max, limits.queue_bytes_max, 20),
        ),
    )


def trusted_networks(setting: str) -> list[ipaddress.IPv4Network | ipaddress.IPv6Network]:
    """Parse `http.trusted_proxies`. Raises ValueError if an entry is no IP address or network."""
    return [ipaddress.ip_network(entry.strip()) for entry in setting.split(",") if entry.strip()]


def check_address(what: str, address: str) -> tuple[str, int]:
    """Split "host:port" into host and port. Raises ConfigInvalid."""
    host, _, port = address.rpartition(":")
    if not host or not _PORT.fullmatch(port) or not int(port) < 65536:
        raise ConfigInvalid(f"{what} = {address!r} is not host:port")
    return host.strip("[]"), int(port)


def parse_value(name: str, value: object, expected: Any) -> Any:
    """Validate a TOML value against a type annotation with `msgspec.convert`.

    Args:
        name: Name of the setting in error messages, such as "node.toml: rpc.tick_ms".
        expected: Any type that msgspec supports, including `Annotated` constraints.

    Raises:
        ConfigInvalid: The value has the wrong type or violates a constraint.
    """
    try:
        return msgspec.convert(value, expected)
    except msgspec.ValidationError as error:
        problem = str(error).replace(" | null", "")  # TOML has no null
        for option in (expected, *get_args(expected)):
            if get_origin(option) is Literal:  # msgspec does not list the choices
                problem = f"Expected one of {', '.join(map(repr, get_args(option)))}"
        raise ConfigInvalid(f"{name} = {value!r}: {problem}") from None


def parse_table(name: str, value: object, schema: type[T]) -> T:
    """Convert a TOML table to a dataclass whose fields declare the settings.

    Args:
        name: Name of the table in error messages, such as "node.toml: rpc".
        schema: The dataclass. Fields without a default are required.

    Raises:
        ConfigInvalid: A setting is unknown, invalid or missing. The message for an unknown
            setting suggests the closest valid one.
    """
    declared = {entry.name: entry for entry in fields(schema)}  # type: ignore[arg-type]
    settings = {}
    for key, given in parse_value(name, value, dict).items():
        if key not in declared:
            suggestion = did_you_mean(key, list(declared))
            raise ConfigInvalid(f"{name}.{key} is an unknown setting{suggestion}")
        settings[key] = parse_value(f"{name}.{key}", given, declared[key].type)
    for key, entry in declared.items():
        if key not in settings and entry.default is MISSING:
            raise ConfigInvalid(f"{name}.{key} is missing")
    return schema(**settings)


def _string_table(path: Path, name: str, value: object) -> dict[str, str]:
    table = parse_value(f"{path}: {name}", value, dict)
    return {key: parse_value(f"{path}: {name}.{key}", each, str) for key, each in table.items()}


def _peers(path: Path, value: object) -> dict[str, str]:
    """Return the addresses that replace those of genesis, by node id."""
    peers = _string_table(path, "peers", value)
    for node_id, address in peers.items():
        if len(node_id) != 64:
            text = f"{path}: peers.{node_id} is not a node id of 64 digits with host:port"
            raise ConfigInvalid(text)
        check_address(f"{path}: peers.{node_id[:16]}…", address)
    return peers


def _consoles(path: Path, value: object) -> dict[str, str]:
    consoles = _string_table(path, "consoles", value)
    for name, address in consoles.items():
        if not address.startswith(("https://", "http://")):
            raise ConfigInvalid(f"{path}: consoles.{name} = {address!r} is no URL")
    return {name: address.rstrip("/") for name, address in consoles.items()}


def _check_console(path: Path, config: Config) -> None:
    console = config.console
    if console.issuer and not (console.client_id and console.address):
        raise ConfigInvalid(f"{path}: console.issuer needs console.client_id and console.address")
    for group, role in config.roles.items():
        if role not in READERS:
            more = did_you_mean(role, READERS)
            raise ConfigInvalid(f"{path}: roles.{group} = {role!r} is no role{more}")
    try:
        if console.time_zone:  # a small system may know none
            ZoneInfo(console.time_zone)
    except (OSError, ValueError, KeyError):
        raise ConfigInvalid(
            f"{path}: console.time_zone = {console.time_zone!r} is not known here, as Asia/Shanghai"
        ) from None


_MAIL_ADDRESS = re.compile(r"[^\s@,;<>\"]+@[^\s@,;<>\"]+")


def mail_addresses(value: str) -> tuple[str, ...]:
    """Return the addresses in a setting of [mail]."""
    return tuple(filter(None, map(str.strip, value.split(","))))


def _check_mail(path: Path, config: Config) -> None:
    mail = config.mail
    check_address(f"{path}: mail.server", mail.server)
    for name in ("sender", "stewards", "delegates"):
        for address in mail_addresses(getattr(mail, name)):
            if not (address.isascii() and _MAIL_ADDRESS.fullmatch(address)):
                raise ConfigInvalid(f"{path}: mail.{name}: {address!r} is no mail address")
    if len(mail_addresses(mail.sender)) != 1 or not (mail.stewards or mail.delegates):
        raise ConfigInvalid(
            f"{path}: mail.server needs one mail.sender, and mail.stewards or mail.delegates"
        )
    if bool(mail.user) != bool(mail.password_file):
        raise ConfigInvalid(f"{path}: mail.user and mail.password_file belong together")
    if mail.user and mail.security == "none":
        raise ConfigInvalid(
            f"{path}: mail.security = 'none' would show the password to others on the way"
        )
    if not (config.console.enabled and config.console.address):
        raise ConfigInvalid(
            f"{path}: mail.server needs console.address, because mails link to the pages"
        )


def load_guest(host: Config, department: str) -> Config:
    """Load the configuration of a hosted department. Raises ConfigInvalid or Unavailable.

    Its sections [node], [sources] and [mail], `console.address` and `limits.spool_bytes_max` count.
    The others are the host's.
    """
    if department not in host.guests:
        more = did_you_mean(department, list(host.guests)) if host.guests else ""
        raise ConfigInvalid(f"{host.file}: [guests] does not name {department}{more}")
    path = host.base / host.guests[department] / "node.toml"
    try:
        path.stat()
    except FileNotFoundError:
        raise ConfigInvalid(
            f"{host.file}: guests.{department}: {path} is not there",
            remedy="If the folder has moved, correct it there. If it is lost, restore it from its "
            "own backup: `concordat-node restore`.",
        ) from None
    except OSError as error:
        raise unavailable(error, path) from None
    config = load_config(path)
    if config.node.department != department:
        raise ConfigInvalid(
            f"{config.file} is of {config.node.department}, not of {department}",
            remedy=f"Correct [guests] in {host.file}: each department has a folder of its own.",
        )
    return config


def _witnesses(path: Path, value: object) -> dict[str, tuple[VerifierKey, ...]]:
    """Parse `[witnesses]`: space-separated verifier keys by URL. Raises ConfigInvalid."""
    found: dict[str, tuple[VerifierKey, ...]] = {}
    for name, text in _string_table(path, "witnesses", value).items():
        try:
            keys = tuple(parse_verifier_key(each) for each in text.split())
        except Malformed as error:
            raise ConfigInvalid(f"{path}: witnesses: {error}") from None
        if not keys or any(key.signature_type != COSIGNATURE_TYPE for key in keys):
            raise ConfigInvalid(f"{path}: witnesses: {name} needs Ed25519 cosignature keys")
        if not name.startswith(("https://", "http://")):
            raise ConfigInvalid(f"{path}: witnesses: {name} is not a URL")
        found[name.rstrip("/")] = keys
    return found
