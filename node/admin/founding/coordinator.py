"""The coordinator's part of the founding ceremony: `assemble` and `merge`, driven by requests."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from ledger.errors import BadSignature
from ledger.genesis import EnrolledDepartment, GenesisFile, parse_enrolment_file
from node.admin.founding.channel import Refusal, Request, Response

UNEXPECTED_NAMES_SHOWN_MAX = 20
"""Further unexpected names are refused silently. A conflict over a founder's name is shown."""

REFUSALS: dict[Refusal, tuple[str, str]] = {
    "unexpected-name": (
        "it is not one of the founders that the coordinator named",
        "If your --department is wrong, move the directory's content away and start again. If the "
        "coordinator's --founder is wrong, run your command again once it has been corrected.",
    ),
    "different-keys": (
        "an enrolment with different keys or details already has this name",
        "Tell the other founders not to sign, because somebody else may be using your name. Ask "
        "the coordinator to restart its command, and then run yours again.",
    ),
}
"""The reason for each refusal, and the remedy for the refused founder."""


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
        self._is_saved = False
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
        if request.is_finished and self._is_saved:
            self.unfinished -= {name}
        self._add_signature(request)
        return self._respond(with_signatures=self._is_saved)

    def handle_own(self, request: Request) -> Response:
        """Respond to the coordinator's own department. Raises `LedgerError` if assembling fails."""
        if self._genesis is None and len(self._enrolled) == len(self._founders):
            self._genesis = self._assemble(list(self._enrolled.values()))
        self._add_signature(request)
        return self._respond(with_signatures=True)

    def list_awaited(self) -> Sequence[str]:
        """Return the founders that have not enrolled or, once there is a genesis, not signed."""
        if self._genesis is None:
            return [name for name in self._founders if name not in self._enrolled]
        return self._genesis.missing_founders()

    def distribute(self, genesis: GenesisFile) -> None:
        """Serve the signed genesis. Save it first, so that a repeated run makes no other one."""
        self._enrolled = {entry.department: entry for entry in genesis.genesis.departments}
        self._founders = list(self._enrolled)
        self._genesis, self._is_saved = genesis, True

    def _add_signature(self, request: Request) -> None:
        genesis, signature = self._genesis, request.signature
        if genesis and signature and signature.department in genesis.missing_founders():
            # It may be for the genesis of an earlier run, as its signer sees from the response.
            with suppress(BadSignature):
                self._genesis = genesis.merged([replace(genesis, signatures=(signature,))])

    def _respond(self, *, with_signatures: bool) -> Response:
        if self._genesis is None:
            return Response()
        genesis = self._genesis if with_signatures else replace(self._genesis, signatures=())
        return Response(genesis.to_json())

    def _refuse(self, name: str, source: str, refusal: Refusal) -> Response:
        is_below_limit = name in self._founders or len(self._refused) < UNEXPECTED_NAMES_SHOWN_MAX
        if name not in self._refused and is_below_limit:
            self._refused.add(name)
            self._notify(f"warning: refused {name}, from {source}: {REFUSALS[refusal][0]}")
        return Response(refusal=refusal)
