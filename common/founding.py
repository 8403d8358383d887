"""The steps of founding a ledger that `concordat-node found` and `concordat consortium` share."""

import re
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import wraps
from ipaddress import IPv6Address
from itertools import count
from typing import Any

import click

from common.bidi import escape_for_terminal
from common.number_declaration import (
    find_declaration_error,
    parse_declaration,
    patterns_option,
    translations_option,
)
from common.terminal import get_width, print_table, wrap
from contracts.consortium import RULES_SUPPORTED, SETTINGS, check_genesis
from ledger.checkpoints import signatures_needed
from ledger.codec import encode
from ledger.errors import LedgerError
from ledger.genesis import (
    EnrolledDepartment,
    Genesis,
    GenesisFile,
    ResidentNumber,
    Setting,
    parse_genesis,
)
from ledger.timestamps import format_time
from ledger.translations import Translations

CLOCK_SKEW_MS_MAX = 5 * 60_000
"""How far a genesis may be dated ahead of its signer's clock. Nodes trust its timestamp."""

TITLE_DIGITS_MAX = 30
"""Limit for a title with its translations, so that they cannot imitate a fingerprint."""

_RANGE_OR_COUNT = re.compile(r"\[[0-9]-[0-9]|\{[0-9]+\}")
"""The digits of a pattern that do not count towards that limit, as in `[0-9]{9}`."""


class UnsafeGenesis(LedgerError):
    """A founder must not sign this genesis."""

    remedy = "Do not sign it. Tell the other founders, and ask the coordinator for the reason."


class ControlledVoters(UnsafeGenesis):
    """One department would control the voters."""

    remedy = (
        "Do not sign it. Its author must create one in which more departments vote, or in which "
        "each has the same number of voters. Further nodes can be admitted later."
    )


class DuplicateAddress(UnsafeGenesis):
    """Two nodes would have the same peer address."""

    remedy = (
        "Do not sign it. The department with the wrong address must start again in an empty "
        "directory, with its own --rpc-address. The coordinator then repeats its command."
    )


def _parse_settings(
    _ctx: click.Context, _param: click.Parameter, pairs: tuple[str, ...]
) -> tuple[Setting, ...]:
    settings = []
    for pair in pairs:
        name, _, value = pair.partition("=")
        if name not in SETTINGS or not (value.isascii() and value.isdigit()):
            raise click.BadParameter(
                f"{pair} is not setting=number. Valid settings: {', '.join(SETTINGS)}"
            )
        rule = SETTINGS[name]
        if not rule.minimum <= int(value) <= rule.maximum:
            raise click.BadParameter(f"{pair} is not within {rule.minimum} … {rule.maximum}")
        settings.append(Setting(name, int(value)))
    return tuple(settings)


settings_option = click.option(
    "--set",
    "settings",
    multiple=True,
    callback=_parse_settings,
    help="A setting as name=value, such as byzantine-voters=1; see docs/reference/settings.md.",
)

voters_option = click.option(
    "--voter", "voters", multiple=True, help="A voting department; repeatable. Default: all."
)


def resident_number_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that declare the resident number, and pass it as `resident_number`."""

    @click.option(
        "--resident-number",
        "number_title",
        metavar="TITLE",
        help="The title of the number with which people sign in to My data.",
    )
    @patterns_option
    @translations_option
    @wraps(command)
    def wrapper(
        number_title: str | None,
        number_patterns: tuple[str, ...],
        number_translations: Translations,
        **options: Any,
    ) -> None:
        number = None
        if number_title is not None:
            number = parse_declaration(number_title, number_patterns, number_translations)
        elif number_patterns or number_translations:
            raise click.UsageError('Also pass a title, such as --resident-number "ID number".')
        command(resident_number=number, **options)

    return wrapper


def check_voters(voters: Sequence[str], founders: Sequence[str]) -> None:
    """Raise `click.UsageError` unless every value of `--voter` is a founder."""
    for name in voters:
        if name not in founders:
            raise click.UsageError(
                f"--voter {name} is not a founder. The founders are {', '.join(founders)}."
            )


def assemble_genesis(
    departments: Sequence[EnrolledDepartment],
    *,
    title: str,
    created_ms: int,
    translations: Translations = (),
    voters: Sequence[str] = (),
    settings: Sequence[Setting] = (),
    resident_number: ResidentNumber | None = None,
) -> GenesisFile:
    """Return an unsigned genesis. Raises `LedgerError` if it is invalid or unsafe.

    Args:
        voters: The departments whose nodes vote. If it is empty, all do.
        settings: Unless they name a rules version, the ledger starts under the newest.
    """
    voting = [entry for entry in departments if not voters or entry.department in voters]
    if all(setting.name != "rules" for setting in settings):
        settings = (*settings, Setting("rules", RULES_SUPPORTED))
    genesis = Genesis(
        version=1,
        title=title,
        translations=translations,
        created_ms=created_ms,
        departments=tuple(sorted(departments, key=lambda entry: entry.department)),
        voters=tuple(sorted(node.node_id for entry in voting for node in entry.nodes)),
        settings=tuple(sorted(settings, key=lambda entry: entry.name)),
        resident_number=resident_number,
    )
    data = encode(genesis)
    check_genesis(parse_genesis(data))
    check_nodes(genesis)
    return GenesisFile(genesis, data, ())


def check_nodes(genesis: Genesis) -> None:
    """Check the voters and addresses of any genesis before it is proposed or signed.

    Raises:
        ControlledVoters: See `find_controlling_department`.
        DuplicateAddress: Two nodes of a new consortium have one address. A successor ledger has to
            repeat the addresses of its predecessor, so a duplicate must not prevent a recovery.
    """
    suspended = () if genesis.continues is None else genesis.continues.suspended
    voters = {}
    for entry in genesis.departments:
        own = _count_voters(genesis, entry)
        if own or (entry.nodes and entry.department not in suspended):
            voters[entry.department] = own
    name = find_controlling_department(voters, byzantine_voters=genesis.byzantine_voters)
    # A successor inherits `byzantine-voters`, and may need every surviving node to satisfy it.
    is_unavoidable = (
        genesis.continues is not None
        and len(genesis.voters) == genesis.byzantine_voters + 1
        and all(voters.values())
    )
    if name is not None and not is_unavoidable:
        raise ControlledVoters(
            "genesis",
            f"{name} would control the ledger, with {voters[name]} of {len(genesis.voters)} voters",
        )
    if genesis.continues is None:
        _check_addresses(genesis)


def find_controlling_department(voters: Mapping[str, int], *, byzantine_voters: int) -> str | None:
    """Return the department that has the most voters, if there is no quorum without it.

    Nobody is in control if two departments share the lead, or if only one runs nodes.

    Args:
        voters: The number of voters, possibly 0, of each department that runs a node.
    """
    if len(voters) < 2:
        return None
    first, second, *_ = sorted(voters, key=voters.__getitem__, reverse=True)
    total = sum(voters.values())
    quorum = signatures_needed(total, byzantine_voters=byzantine_voters)
    return first if voters[first] > voters[second] and total - voters[first] < quorum else None


def _count_voters(genesis: Genesis, department: EnrolledDepartment) -> int:
    return sum(node.node_id in genesis.voters for node in department.nodes)


def _check_addresses(genesis: Genesis) -> None:
    owners: dict[tuple[str, int], str] = {}
    for entry in genesis.departments:
        for node in entry.nodes:
            host, _, port = node.rpc_address.rpartition(":")
            address = (_normalize_host(host), int(port))
            owner = f"{entry.department} ({node.rpc_address})"
            if address in owners:
                raise DuplicateAddress(
                    "genesis", f"{owners[address]} and {owner} have the same address"
                )
            owners[address] = owner


def _normalize_host(host: str) -> str:
    """Return one spelling for each host name or IP address, without resolving names."""
    host = host.strip("[]").rstrip(".").lower()
    with suppress(ValueError):
        address = IPv6Address(host)
        host = str(address.ipv4_mapped or address)
    with suppress(OSError):  # unlike `ipaddress`, resolvers also accept 10.1 and 0x0a000001
        host = socket.inet_ntoa(socket.inet_aton(host))
    return "localhost" if host in ("127.0.0.1", "::1") else host


def check_before_signing(file: GenesisFile, founder: EnrolledDepartment, *, now_ms: int) -> None:
    """Check what a founder cannot see in a new genesis. Raises `LedgerError`.

    The founder's entry must equal its enrolment. With an additional key in it, the coordinator
    could impersonate this department.
    """
    genesis = file.genesis
    check_genesis(genesis)
    if genesis.continues is not None or file.predecessor is not None:
        raise UnsafeGenesis("genesis", "it continues another ledger")
    if founder not in genesis.departments:
        raise UnsafeGenesis(
            "genesis", f"it does not list {founder.department} exactly as in its enrolment"
        )
    check_nodes(genesis)
    for title in (_join_titles(genesis), *map(_join_titles, genesis.departments)):
        if sum(map(str.isdigit, title)) > TITLE_DIGITS_MAX:
            raise UnsafeGenesis("genesis", "a title could be mistaken for a fingerprint")
    if genesis.resident_number is not None:
        _check_resident_number(genesis.resident_number)
    if genesis.created_ms > now_ms + CLOCK_SKEW_MS_MAX:
        raise UnsafeGenesis(
            "genesis",
            f"it is dated {format_time(genesis.created_ms)}, but this machine's clock shows "
            f"{format_time(now_ms)}",
        )


def _check_resident_number(number: ResidentNumber) -> None:
    if (error := find_declaration_error(number)) is not None:
        raise UnsafeGenesis("genesis", error)
    literals = [_RANGE_OR_COUNT.sub("", pattern) for pattern in number.patterns]
    if sum(map(str.isdigit, _join_titles(number) + "".join(literals))) > TITLE_DIGITS_MAX:
        raise UnsafeGenesis("genesis", "the resident number could be mistaken for a fingerprint")


def matches_fingerprint(typed: str, file: GenesisFile) -> bool:
    """Compare a typed fingerprint with that of a genesis, ignoring whitespace."""
    return "".join(typed.split()) == "".join(file.fingerprint.split())


def print_members(genesis: Genesis) -> None:
    """Print each department with the addresses of its nodes and its number of voters."""
    members = [
        (
            entry.department,
            _join_titles(entry),
            ", ".join(node.rpc_address for node in entry.nodes),
            str(_count_voters(genesis, entry)),
        )
        for entry in genesis.departments
    ]
    title = f"consortium: {_join_titles(genesis)}, dated {format_time(genesis.created_ms)}"
    print_table(title, ("department", "title", "nodes", "voters"), members)


def print_genesis(genesis: Genesis) -> None:
    """Print what the founders agree to: members, resident number, rules, settings and quorum."""
    print_members(genesis)
    if genesis.continues is not None:
        click.echo(f"suspended: {', '.join(genesis.continues.suspended) or 'nobody'}")
    for line in wrap(describe_resident_number(genesis), get_width()):
        click.echo(escape_for_terminal(line))
    values = {entry.name: entry.value for entry in genesis.settings}
    if genesis.continues is None:  # a successor inherits the version
        rules = values.pop("rules", SETTINGS["rules"].default)
        click.echo("\n".join(wrap(_describe_rules(rules), get_width())))
    settings = [
        (name, str(values[name]), str(rule.default), rule.meaning)
        for name, rule in SETTINGS.items()
        if name in values
    ]
    if settings:
        print_table("settings", ("name", "value", "default", "meaning"), settings)
    else:
        click.echo("settings: all have their defaults")
    _print_quorum_table(genesis)


def _describe_rules(rules: int) -> str:
    if rules == RULES_SUPPORTED:
        return f"rules version: {rules}, the newest that this release supports"
    return (
        f"rules version: {rules}. This release supports version {RULES_SUPPORTED}, whose features "
        "are unavailable until a vote adopts it"
    )


def describe_resident_number(genesis: Genesis) -> str:
    """Describe the resident number of a genesis, or what it means that there is none."""
    number = genesis.resident_number
    if number is not None:
        return f"resident number: {_join_titles(number)}, matching {' or '.join(number.patterns)}"
    if genesis.continues is not None:
        return "resident number: as on the previous ledger"
    return "resident number: none. My data and consent are unavailable until a vote declares one"


def _join_titles(titled: Genesis | EnrolledDepartment | ResidentNumber) -> str:
    titles = (titled.title, *dict(titled.translations).values())
    return " / ".join(" ".join(title.split()) for title in titles)


def describe_fault_tolerance(voters: int, byzantine_voters: int) -> str:
    """Describe the signature quorum and how many crashed or Byzantine voters it tolerates."""
    needed = signatures_needed(voters, byzantine_voters=byzantine_voters)
    return (
        f"{needed} of {voters} voters must sign a block: {voters - needed} may be down, and "
        f"{_byzantine_tolerance(voters, needed)} may be Byzantine without causing conflicting "
        "certificates"
    )


def _byzantine_tolerance(voters: int, needed: int) -> int:
    """Return how many voters may be Byzantine without causing two certificates for one height."""
    return 2 * needed - voters - 1


def _print_quorum_table(genesis: Genesis) -> None:
    """Print the genesis's signature quorum alongside the alternatives."""
    voters, byzantine = len(genesis.voters), genesis.byzantine_voters
    quorum = signatures_needed(voters, byzantine_voters=byzantine)
    columns = ("signatures needed", "nodes that may be down", "Byzantine voters tolerated", "")
    rows = [
        (
            f"{needed} of {voters}",
            str(voters - needed),
            str(_byzantine_tolerance(voters, needed)),
            "this genesis" if needed == quorum else "",
        )
        for needed in range(signatures_needed(voters, byzantine_voters=0), voters + 1)
    ]
    print_table("signature quorum", columns, rows)
    if quorum == voters:
        voters_needed = next(
            total
            for total in count(voters)
            if signatures_needed(total, byzantine_voters=byzantine) < total
        )
        warning = (
            "Every voter must sign. While one is down, no receipt is certified and no data is "
            "released. If one is lost permanently, the departments must recover into a successor "
            f"ledger. With {voters_needed} voters, one may be lost."
        )
        click.echo("\n".join(wrap(warning, get_width())))
