"""Data lineage: which departments may have seen data, directly or through derived datasets.

Each receipt line exposes the fields of its grant version. If the dataset is derived, the line also
exposes everything sent so far under the dataset's origin grants. The catalogue does not map fields
to origins, so any field may come from any origin. Lines are processed in ledger order, so no
department is listed for data that only arrived later.

The result is an upper bound on what passed through Concordat: a query may request fewer fields than
were granted, and voided exchanges are counted. The ledger cannot show what a department does with
data beyond what it declares (docs/concepts/threat-model.md).
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Literal

from audit.sql.tables import Tables

DatasetField = tuple[str, str]
"""A dataset ("publisher/name") and one of its fields."""

ExposureKind = Literal["publishes", "may have read", "derived", "may read", "may derive"]


@dataclass(frozen=True, slots=True)
class DataFlow:
    """The data sent under one grant in one record, with the fields that it may have exposed."""

    grant_id: str
    consumer: str
    dataset: str
    time_ms: int
    exchanges: int
    rows_at_most: int
    exposed_fields: frozenset[DatasetField]


@dataclass(frozen=True, slots=True)
class Exposure:
    """One department's possible access to some data under one grant.

    Attributes:
        how: The department "publishes" the data, "may have read" it, or data "derived" from it.
            "may read" and "may derive" mean that an active grant allows it but nothing was sent.
        path: The chain of datasets from the origin to the one that was read.
    """

    department: str
    how: ExposureKind
    grant_id: str
    purpose: str
    legal_basis: str
    path: tuple[str, ...]
    exchanges: int = 0
    rows_at_most: int = 0
    first_ms: int | None = None
    last_ms: int | None = None


@dataclass(frozen=True, slots=True)
class ExposedData:
    """The part of a dataset that a department has and could leak. `grants` has sorted ids."""

    dataset: str
    how: ExposureKind
    classification: str
    fields: tuple[str, ...]
    grants: tuple[str, ...]
    exchanges: int = 0
    rows_at_most: int = 0
    first_ms: int | None = None
    last_ms: int | None = None


class Lineage:
    """The data flows between departments, computed from a ledger's tables.

    Attributes:
        datasets: Dataset rows by name.
        grants: Grant rows by id.
        versions: The granted fields by grant id and version.
    """

    def __init__(self, tables: Tables) -> None:
        self.time_ms = tables.time_ms
        self.departments = tuple(row["department"] for row in tables.iter_dicts("departments"))
        self.datasets: dict[str, dict[str, Any]] = {
            row["dataset"]: row for row in tables.iter_dicts("datasets")
        }
        self.grants: dict[str, dict[str, Any]] = {
            row["grant_id"]: row for row in tables.iter_dicts("grants")
        }
        self.versions: dict[tuple[str, int], frozenset[str]] = {
            (row["grant_id"], row["version"]): frozenset(row["fields"].split(","))
            for row in tables.iter_dicts("grant_versions")
        }
        self._tables = tables

    def origin_grants(self, dataset: str) -> tuple[str, ...]:
        """Return the grants under which the publisher received a derived dataset's origins."""
        grant_ids = self.datasets[dataset]["derived_from"]
        return tuple(grant_ids.split(",")) if grant_ids else ()

    def is_active(self, grant_id: str) -> bool:
        """Return True if a grant allows exchanges now or later, ignoring its limits and hours."""
        grant = self.grants[grant_id]
        return (
            grant["status"] == "approved"
            and grant["valid_until_ms"] > self.time_ms
            and self.datasets[grant["dataset"]]["status"] == "offered"
            and all(
                self.is_active(origin) and self.grants[origin]["onward"]
                for origin in self.origin_grants(grant["dataset"])
            )
        )

    @cached_property
    def flows(self) -> list[DataFlow]:
        """One flow per receipt line, in ledger order."""
        return list(self._iter_flows())

    def _iter_flows(self) -> Iterator[DataFlow]:
        sent_by_grant: dict[str, frozenset[DatasetField]] = {}
        for row in self._tables.iter_dicts("receipt_lines"):
            grant = self.grants[row["grant_id"]]
            dataset = grant["dataset"]
            fields = self.versions[row["grant_id"], row["version"]]
            exposed_fields = frozenset((dataset, name) for name in fields).union(
                *(sent_by_grant.get(origin, frozenset()) for origin in self.origin_grants(dataset))
            )
            already_sent = sent_by_grant.get(row["grant_id"], frozenset())
            if not exposed_fields <= already_sent:
                sent_by_grant[row["grant_id"]] = already_sent | exposed_fields
            yield DataFlow(
                grant_id=row["grant_id"],
                consumer=grant["consumer"],
                dataset=dataset,
                time_ms=row["time_ms"],
                exchanges=row["exchanges"],
                rows_at_most=row["rows_at_most"],
                exposed_fields=exposed_fields,
            )

    # Exposure.

    def find_exposures(self, dataset: str, field: str | None = None) -> list[Exposure]:
        """List the departments that may have seen a dataset or one of its fields, sorted by name.

        Raises:
            KeyError: The dataset does not exist or never had the field.
        """
        row = self.datasets[dataset]
        if field is not None and field not in row["fields"].split(","):
            raise KeyError(f"{dataset} has no field {field}")
        exposures = [Exposure(row["dataset"].split("/")[0], "publishes", "", "", "", (dataset,))]
        flows: dict[str, list[DataFlow]] = {}
        for flow in self.flows:
            if any(
                name == dataset and field in (None, exposed_field)
                for name, exposed_field in flow.exposed_fields
            ):
                flows.setdefault(flow.grant_id, []).append(flow)
        exposures += [
            self._build_exposure(grant_id, dataset, "derived", "may have read", grant_flows)
            for grant_id, grant_flows in flows.items()
        ]
        for grant_id in self._find_exposing_grants(dataset, field, frozenset(flows)):
            if grant_id not in flows:
                exposures.append(
                    self._build_exposure(grant_id, dataset, "may derive", "may read", [])
                )
        return sorted(
            exposures, key=lambda exposure: (exposure.department, exposure.how, exposure.grant_id)
        )

    def _build_exposure(
        self,
        grant_id: str,
        dataset: str,
        indirect: ExposureKind,
        direct: ExposureKind,
        flows: list[DataFlow],
    ) -> Exposure:
        grant = self.grants[grant_id]
        return Exposure(
            department=grant["consumer"],
            how=direct if grant["dataset"] == dataset else indirect,
            grant_id=grant_id,
            purpose=grant["purpose"],
            legal_basis=grant["legal_basis"],
            path=self._find_path(dataset, grant["dataset"]),
            exchanges=sum(flow.exchanges for flow in flows),
            rows_at_most=sum(flow.rows_at_most for flow in flows),
            first_ms=min((flow.time_ms for flow in flows), default=None),
            last_ms=max((flow.time_ms for flow in flows), default=None),
        )

    def _find_exposing_grants(
        self, dataset: str, field: str | None, used_grants: frozenset[str]
    ) -> set[str]:
        """Find the active grants that could expose the data.

        `used_grants` are the grants under which it has already been sent.
        """
        allowed = {
            grant_id
            for grant_id, grant in self.grants.items()
            if grant["dataset"] == dataset
            and self.is_active(grant_id)
            and (field is None or field in grant["fields"].split(","))
        }
        while True:
            downstream = {
                grant_id
                for grant_id, grant in self.grants.items()
                if self.is_active(grant_id)
                and any(
                    origin in allowed or origin in used_grants
                    for origin in self.origin_grants(grant["dataset"])
                )
            }
            if downstream <= allowed:
                return allowed
            allowed |= downstream

    def _find_path(self, origin: str, dataset: str) -> tuple[str, ...]:
        """Return a shortest derivation chain, including both ends, or () if there is none."""
        if origin == dataset:
            return (dataset,)
        paths = [
            (*before, dataset)
            for grant_id in self.origin_grants(dataset)
            if (before := self._find_path(origin, self.grants[grant_id]["dataset"]))
        ]
        return min(paths, key=lambda path: (len(path), path), default=())

    # Leak impact.

    def list_exposed_data(self, department: str) -> list[ExposedData]:
        """List all data that a leak at a department could expose, sorted by dataset."""
        exposed = [
            ExposedData(
                name, "publishes", row["classification"], tuple(row["fields"].split(",")), ()
            )
            for name, row in self.datasets.items()
            if name.split("/")[0] == department
        ]
        groups: dict[tuple[str, ExposureKind], list[DataFlow]] = {}
        for flow in self.flows:
            if flow.consumer == department:
                for name in sorted({name for name, _ in flow.exposed_fields}):
                    how: ExposureKind = "may have read" if name == flow.dataset else "derived"
                    groups.setdefault((name, how), []).append(flow)
        for (name, how), flows in groups.items():
            fields = {
                item for flow in flows for origin, item in flow.exposed_fields if origin == name
            }
            exposed.append(
                ExposedData(
                    dataset=name,
                    how=how,
                    classification=self.datasets[name]["classification"],
                    fields=tuple(sorted(fields)),
                    grants=tuple(sorted({flow.grant_id for flow in flows})),
                    exchanges=sum(flow.exchanges for flow in flows),
                    rows_at_most=sum(flow.rows_at_most for flow in flows),
                    first_ms=min(flow.time_ms for flow in flows),
                    last_ms=max(flow.time_ms for flow in flows),
                )
            )
        return sorted(exposed, key=lambda item: (item.dataset, item.how))
