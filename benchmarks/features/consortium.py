"""Three node processes, used as stewards, applications and auditors use them."""

import os
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from support.cluster import Cluster, build_command

from benchmarks.cluster import NAMES, run_cluster
from benchmarks.meter import Meter
from benchmarks.settings import Settings

PROVIDER, CONSUMER, BYSTANDER = NAMES[:3]
PURPOSE = "dpv:RequestedServiceProvision"


class CommandCost(NamedTuple):
    """What one command printed, and what it cost its own process."""

    output: str
    wall_s: float
    cpu_s: float
    peak_mb: float


class Consortium:
    """A provider, a consumer and a third department.

    Attributes:
        directory: A place for inputs and outputs. It is the commands' working and home directory.
    """

    def __init__(self, cluster: Cluster, directory: Path, settings: Settings) -> None:
        self.cluster, self.directory, self.settings = cluster, directory, settings

    def get_sizes(self, small: int, large: int) -> tuple[int, int]:
        """Return the two sizes of an input. A quick run has a tenth of each."""
        return small // self.settings.feature_divisor, large // self.settings.feature_divisor

    def create_meter(self) -> Meter:
        """Wait until the nodes are idle, and return a meter for their CPU time."""
        return Meter(self.cluster)

    def run(self, department: str, role: str, *arguments: object, code: int = 0) -> CommandCost:
        """Run `concordat` against a department's node, and require an exit code."""
        node = self.cluster[department]
        variables = {"CONCORDAT_URL": node.url, "CONCORDAT_TOKEN": node.tokens[role]}
        variables |= {"HOME": str(self.directory), "COLUMNS": "200"}
        started_s = time.monotonic()
        with tempfile.TemporaryFile("w+", encoding="utf-8") as file:
            process = subprocess.Popen(
                build_command("concordat", *map(str, arguments)),
                env=os.environ | variables,
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )
            _, status, used = os.wait4(process.pid, 0)
            wall_s = time.monotonic() - started_s
            process.returncode = os.waitstatus_to_exitcode(status)
            file.seek(0)
            output = file.read()
        if process.returncode != code:
            raise RuntimeError(f"exit code {process.returncode} of {arguments}: {output[-1000:]}")
        return CommandCost(output, wall_s, used.ru_utime + used.ru_stime, used.ru_maxrss / 1024)

    def add_dataset(self, file: Path, *options: object, subject: str | None) -> CommandCost:
        """Publish a file under its name. `subject` is the field with resident numbers, if any."""
        terms = ["--classification", "public"]
        if subject is not None:
            terms = ["--classification=personal", "--subject-field", subject]
            terms += ["--subject-kind=resident"]
        config = self.cluster[PROVIDER].folder / "node.toml"
        arguments = [file, "--yes", "--sharing=conditional", "--config", config, *terms, *options]
        return self.run(PROVIDER, "steward", "dataset", "add", *arguments)

    def grant(self, dataset: str, fields: Iterable[str], *modes: str, **terms: Any) -> str:
        """Request and approve a grant for the consumer's application, and return its ID."""
        provider, consumer = (self.cluster[name].client("steward") for name in (PROVIDER, CONSUMER))
        consumer.get("/v1/datasets", consistent="true", limit=1)
        request = {"provider": PROVIDER, "dataset": dataset, "fields": sorted(fields)}
        request |= {"modes": modes, "purpose": PURPOSE, "legal_basis": "dpv:LegalObligation"}
        request |= {"applications": ["demo-app"], **terms}
        grant_id: str = consumer.post("/v1/grants", request)["record_id"]
        provider.get(f"/v1/grants/{grant_id}", consistent="true")
        provider.post(f"/v1/grants/{grant_id}/approve?version=1", {})
        consumer.get(f"/v1/grants/{grant_id}", consistent="true")
        return grant_id

    def exchange(self, dataset: str, query: dict[str, Any], **members: Any) -> Any:
        """Send a query as the consumer's application, and return the response's JSON."""
        body = {"dataset": f"{PROVIDER}/{dataset}", "case": "A-17", "query": query, **members}
        return self.cluster[CONSUMER].client("app").post("/v1/exchanges", body)


@contextmanager
def run_consortium(directory: Path, settings: Settings) -> Iterator[Consortium]:
    """Found and run a consortium for the block."""
    with run_cluster(directory / "nodes", settings) as nodes:
        yield Consortium(nodes.cluster, directory, settings)
