"""A founder's part of the ceremony: enrol, check, confirm, sign, and save the signed genesis.

The steps block, as the prompt does. The listener and the coordinator run on an event loop in
another thread.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from anyio.from_thread import BlockingPortal

from common.bounded_files import read_file
from common.connection_faults import diagnose
from common.file_limits import GENESIS_FILE
from common.founding import UnsafeGenesis, check_before_signing
from common.paths import path_exists
from ledger.errors import LedgerError
from ledger.genesis import EnrolmentFile, GenesisFile, parse_genesis_file
from node.admin.founding.channel import (
    Request,
    Response,
    find_connection_error,
    listen,
    send_request,
)
from node.admin.founding.coordinator import REFUSALS, Coordinator
from node.config import Config, parse_address
from node.errors import NodeError
from node.replication.credentials.identity import load_identity, load_signer
from node.system.files import write_atomically
from node.system.listener import bind
from node.system.trusted_time import system_time_ms

POLL_INTERVAL_S = 0.5

CEREMONY_TIMEOUT_S = 4 * 3_600
"""After this time, the listener closes and the founder stops waiting."""

DISTRIBUTION_TIMEOUT_S = 30
"""How long the coordinator waits for the others to fetch the signed genesis."""


class CeremonyFailed(NodeError):
    """The ceremony did not finish on this machine."""

    remedy = "Run the same command again. It keeps this node's keys."


def load_proposal(config: Config) -> GenesisFile | None:
    """Return the genesis of an earlier run, with this founder's signature if it has signed."""
    path = _get_proposal_path(config)
    return parse_genesis_file(read_file(path, GENESIS_FILE)) if path_exists(path) else None


def _get_proposal_path(config: Config) -> Path:
    return config.base / f"{config.node.department}.genesis.json"


def _parse_untrusted(content: bytes) -> GenesisFile:
    try:
        return parse_genesis_file(content)
    except LedgerError:  # it may quote the input, which could imitate the prompt
        raise UnsafeGenesis("genesis", "it is malformed, or from another release") from None


class Founder:
    """One department in the ceremony.

    Args:
        coordinator: Its host:port, or the coordinator itself if this department has that role.
        portal: The event loop.
        notify: Shows a line of progress.
    """

    def __init__(
        self,
        config: Config,
        enrolment: EnrolmentFile,
        coordinator: Coordinator | str,
        *,
        portal: BlockingPortal,
        notify: Callable[[str], None],
    ) -> None:
        self._config = config
        self._enrolment = enrolment
        self._coordinator = coordinator
        self._portal = portal
        self._notify = notify
        self._keys = config.path(config.node.keys)
        self._tls_seed = load_identity(self._keys).tls_seed
        self._deadline = time.monotonic() + CEREMONY_TIMEOUT_S

    def listen(self) -> AbstractContextManager[None]:
        """Listen on the peer port during the context. Raises `Unavailable` if it is in use."""
        address = parse_address("rpc.listen", self._config.rpc.listen)
        port = bind("peers", *address, setting="rpc.listen")
        handle = None if isinstance(self._coordinator, str) else self._coordinator.handle
        return self._portal.wrap_async_context_manager(
            listen(port, self._tls_seed, handle, timeout_s=CEREMONY_TIMEOUT_S)
        )

    def enrol(self) -> GenesisFile:
        """Send the enrolment, wait for a genesis and check it. It still has to be confirmed.

        Raises:
            CeremonyFailed: The coordinator refused the enrolment, or the time ran out.
            LedgerError: The genesis is invalid, or unsafe for this department.
        """
        genesis = next(self._poll(Request(self._enrolment.to_json())))
        check_before_signing(genesis, self._enrolment.enrolment.department, now_ms=system_time_ms())
        earlier = load_proposal(self._config)
        if earlier is None or not earlier.signatures:
            unsigned = replace(genesis, signatures=())
            write_atomically(_get_proposal_path(self._config), unsigned.to_json())
        else:
            self._check_unchanged(genesis, earlier)
        return genesis

    @contextmanager
    def staying_enrolled(self) -> Iterator[None]:
        """Keep sending the enrolment during the context, in case the coordinator restarts."""

        async def repeat() -> None:
            request = Request(self._enrolment.to_json())
            while isinstance(self._coordinator, str) and time.monotonic() < self._deadline:
                await asyncio.sleep(POLL_INTERVAL_S)
                with suppress(OSError):
                    await send_request(self._coordinator, self._tls_seed, request)

        task = self._portal.start_task_soon(repeat)
        try:
            yield
        finally:
            task.cancel()

    def test_connections(self, genesis: GenesisFile) -> dict[str, str | None]:
        """Return for each other founder why it is unreachable, or None.

        Call this between confirming and signing: the addresses are then genuine, and no founder
        can have finished and closed its port.
        """
        attempts = {
            entry.department: self._portal.start_task_soon(
                find_connection_error, entry.nodes[0], self._tls_seed
            )
            for entry in genesis.genesis.departments
            if entry.nodes and entry.department != self._config.node.department
        }
        return {name: attempt.result() for name, attempt in attempts.items()}

    def sign(self, confirmed: GenesisFile) -> GenesisFile:
        """Sign a genesis, wait for the other signatures and save it. Raises like `enrol`."""
        if next(self._poll(Request(self._enrolment.to_json()))).ledger_id != confirmed.ledger_id:
            raise CeremonyFailed("the coordinator has replaced the genesis, so nothing was signed")
        signer = load_signer(self._keys / "record.key")
        signed = confirmed.signed(self._config.node.department, signer)
        write_atomically(_get_proposal_path(self._config), signed.to_json())
        for genesis in self._poll(Request(self._enrolment.to_json(), signed.signatures[0])):
            self._check_unchanged(genesis, signed)
            signed = signed.merged([genesis])
            if not signed.signatures_missing:
                break
        write_atomically(self._config.path(self._config.node.genesis), signed.to_json())
        return signed

    def finish(self, genesis: GenesisFile) -> None:
        """Report that the genesis is saved or, as the coordinator, distribute it."""
        coordinator = self._coordinator
        if isinstance(coordinator, str):
            with suppress(OSError):
                self._send(Request(self._enrolment.to_json(), is_finished=True))
            return
        self._portal.call(coordinator.distribute, genesis)
        self._notify(f"distributing the signed genesis, for up to {DISTRIBUTION_TIMEOUT_S} seconds")
        deadline = time.monotonic() + DISTRIBUTION_TIMEOUT_S
        while coordinator.unfinished and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
        if coordinator.unfinished:
            self._notify(
                f"warning: {', '.join(sorted(coordinator.unfinished))} may not have the signed "
                "genesis. A founder who lacks it copies your genesis.json next to its node.toml, "
                "and runs its command again."
            )

    def _check_unchanged(self, genesis: GenesisFile, signed: GenesisFile) -> None:
        """Keep one key from founding two ledgers."""
        if genesis.ledger_id != signed.ledger_id:
            raise CeremonyFailed(
                "the coordinator has replaced the genesis that you signed",
                remedy=(
                    "Ask the other founders why. If all agree to abandon the signed one, move the "
                    f"content of {self._config.base} away, and start again with new keys."
                ),
            )

    def _poll(self, request: Request) -> Iterator[GenesisFile]:
        """Repeat a request, report changes of status, and yield every genesis that is returned."""
        shown = ""
        while time.monotonic() < self._deadline:
            try:
                response = self._send(request)
            except OSError as error:
                status = (
                    f"cannot reach the coordinator at {self._coordinator} yet: "
                    f"{diagnose(error).reason}. Retrying. If it has already finished, copy its "
                    "genesis.json next to your node.toml, and run this command again."
                )
            else:
                if response.genesis is not None:
                    yield _parse_untrusted(response.genesis)
                step = "enrol" if response.genesis is None else "sign"
                names = "the other founders"
                if isinstance(self._coordinator, Coordinator):
                    names = ", ".join(self._portal.call(self._coordinator.list_awaited))
                status = f"waiting for {names} to {step}" if names else shown
            if status != shown:
                self._notify(status)
                shown = status
            time.sleep(POLL_INTERVAL_S)
        raise CeremonyFailed(f"the ceremony took more than {CEREMONY_TIMEOUT_S // 3_600} hours")

    def _send(self, request: Request) -> Response:
        if isinstance(self._coordinator, Coordinator):
            return self._portal.call(self._coordinator.handle_own, request)
        response = self._portal.call(send_request, self._coordinator, self._tls_seed, request)
        if response.refusal is not None and not request.is_finished:
            reason, remedy = REFUSALS[response.refusal]
            raise CeremonyFailed(
                f"{self._config.node.department} was refused: {reason}", remedy=remedy
            )
        return response
