"""The coordinator's part of the founding ceremony: `assemble` and `merge`, driven by requests."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from ledger.errors import BadSignature
from ledger.genesis import EnrolledDepartment, GenesisFile, parse_enrolment_file
from node.admin.founding.channel import Refusal, Request, Response

STRANGERS_SHOWN_MAX = 20
"""Further unexpected names are refused silently. A conflict over a founder's name is shown."""

REFUSALS: dict[Refusal, str] = {
    "unexpected-name": "it is not one of the founders that the coordinator named",
    "different-keys": "an enrolment with different keys or details already has this name",
}


class Coordinator:
    """Collects one enrolment and one signature from each founder. It is not thread-safe.

    Attributes:
        unfinished: The other founders that have not reported saving the signed genesis.
    """

    def __init__(
        self,
        own: EnrolledDepartment,
        others: Sequence[str],
        *,
        assemble: Callable[[Sequence[EnrolledDepartment]], GenesisFile],
        notify: Callable[[str], None],
    ) -> None:
        self._founders = sorted({own.department, *others})
        self._enrolled = {own.department: own}
        self._assemble = assemble
        self._notify = notify
        self._refused: set[str] = set()
        self._genesis: GenesisFile | None = None
        self._is_released = False
        self.unfinished = frozenset(others) - {own.department}

    def handle(self, request: Request, source: str) -> Response:
        """Respond to another founder. Raises `LedgerError` if the enrolment is invalid."""
        file = parse_enrolment_file(request.enrolment)
        founder = file.enrolment.department
        name = founder.department
        if name not in self._founders:
            return self._refuse(name, source, "unexpected-name")
        if name not in self._enrolled:
            file.check()
            self._enrolled[name] = founder
            self._notify(f"{name} has enrolled, from {source}")
        if self._enrolled[name] != founder:
            return self._refuse(name, source, "different-keys")
        if request.is_finished and self._is_released:
            self.unfinished -= {name}
        self._add_signature(request)
        return self._respond(with_signatures=self._is_released)

    def handle_own(self, request: Request) -> Response:
        """Respond to the coordinator's own department. Raises `LedgerError` if assembling fails."""
        if self._genesis is None and len(self._enrolled) == len(self._founders):
            self._genesis = self._assemble(list(self._enrolled.values()))
        self._add_signature(request)
        return self._respond(with_signatures=True)

    def release(self, genesis: GenesisFile) -> None:
        """Hand out the signed genesis. Save it first, so that a repeated run makes no other one."""
        self._enrolled = {entry.department: entry for entry in genesis.genesis.departments}
        self._founders = list(self._enrolled)
        self._genesis, self._is_released = genesis, True

    def _add_signature(self, request: Request) -> None:
        genesis, signature = self._genesis, request.signature
        if genesis and signature and signature.department in genesis.missing_founders():
            with suppress(
                BadSignature
            ):  # for the genesis of an earlier run, as its signer will see
                self._genesis = genesis.merged([replace(genesis, signatures=(signature,))])

    def _respond(self, *, with_signatures: bool) -> Response:
        if self._genesis is None:
            return Response(tuple(name for name in self._founders if name not in self._enrolled))
        genesis = self._genesis if with_signatures else replace(self._genesis, signatures=())
        return Response(self._genesis.missing_founders(), genesis.to_json())

    def _refuse(self, name: str, source: str, refusal: Refusal) -> Response:
        has_room = name in self._founders or len(self._refused) < STRANGERS_SHOWN_MAX
        if name not in self._refused and has_room:
            self._refused.add(name)
            self._notify(f"warning: refused {name}, from {source}: {REFUSALS[refusal]}")
        return Response(refusal=refusal)
