"""One step of `concordat apply`: what it is about, and the request that carries it out."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Literal

from common.terms.rows import Row

Action = Literal["create", "change", "unchanged", "blocked", "unlisted"]
"""`blocked` is a difference that needs a person's decision. `unlisted` is not in the files."""


@dataclass(frozen=True, slots=True)
class Write:
    """A request that signs a record.

    Attributes:
        basis: Identifies the state to which it applies.
    """

    method: str
    path: str
    body: dict[str, Any]
    basis: object

    @property
    def idempotency_key(self) -> str:
        """A key that every run derives from the same plan.

        So a record is signed once, even if two pipelines overlap, or an interrupted run's record is
        still on its way.
        """
        content = json.dumps([self.path, self.body, self.basis], sort_keys=True)
        return f"apply-{sha256(content.encode()).hexdigest()}"


@dataclass(slots=True, kw_only=True)
class Step:
    """What happens to one dataset or grant.

    Attributes:
        location: The file and line that define it, or "" if it is unlisted.
        rows: The terms that are new or changed.
        note: Why it is blocked and what to do, or what else a reader should know.
        write: None unless the action is `create` or `change`.
        warnings: Those of the node.
        record_id: That of the record, once it is on the ledger.
    """

    kind: Literal["dataset", "grant"]
    name: str
    action: Action
    location: str = ""
    grant_id: str | None = None
    rows: Sequence[Row] = ()
    note: str = ""
    write: Write | None = None
    warnings: list[str] = field(default_factory=list)
    record_id: str | None = None

    def to_json(self) -> dict[str, Any]:
        """Return the step as `--json` prints it."""
        return {
            "kind": self.kind,
            "name": self.name,
            "action": self.action,
            "location": self.location or None,
            "grant_id": self.grant_id,
            "record_id": self.record_id,
            "terms": [
                {"term": row.label, "value": row.text, "changes": list(row.changes)}
                for row in self.rows
            ],
            "note": self.note or None,
            "warnings": self.warnings,
        }


class Refused(Exception):
    """The node would refuse a definition. The message says why, and what to do."""


def check_dry_run(result: dict[str, Any]) -> None:
    """Raise Refused unless the node's dry run has allowed the record."""
    if not result["allowed"]:
        raise Refused(f"{result['code']}: {result['detail']}. {result['remedy']}")
