"""Follows the investigation in docs/guides/auditing.md like a reader, and keeps what she sees."""

import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from city.town.bootstrap import VISITOR
from support.runbook_commands import code_blocks, page_section

from system.example_city.audited_city import AuditedCity, Auditor


@dataclass(frozen=True)
class Investigation:
    """A finished investigation.

    Attributes:
        outputs: What the commands of each step printed, by a short name of the step.
    """

    auditor: Auditor
    outputs: dict[str, str]


def log_in(auditor: Auditor) -> None:
    """Save a context with the genesis and a trust anchor."""
    download, login = page_section("Log in", guide="auditing.md")
    auditor.run_in_shell(download)
    auditor.run(login)


def investigate(city: AuditedCity, directory: Path) -> Investigation:
    """Run the guide's commands in order, taking each id from the output of an earlier one."""
    auditor, outputs = Auditor(city, directory / "auditor"), dict[str, str]()
    auditor.variables["PERSON"] = VISITOR

    def run(step: str, commands: list[str]) -> None:
        outputs[step] = "".join(map(auditor.run, commands))

    def copy_id(variable: str, step: str, pattern: str) -> None:
        auditor.variables[variable] = re.findall(pattern, outputs[step])[-1]

    log_in(auditor)
    run("mirror", page_section("Create the mirror", guide="auditing.md"))

    sync, subject = page_section("List the accesses to one person", guide="auditing.md")
    accesses = auditor.list_accesses(sync, subject)
    assert accesses.exit_code == (4 if "INCOMPLETE" in accesses.stdout else 0), accesses.output
    outputs["accesses"] = accesses.stdout
    copy_id("EXCHANGE", "accesses", r"exchange_id +(\w{16})")
    copy_id("GRANT", "accesses", r"exchange_id .*\ngrant_id +(\w{16})")

    run("consumer", page_section("Find out who asked", guide="auditing.md"))

    find, findings = page_section("Look for anomalies", guide="auditing.md")
    run("official", [find])
    outputs["findings"] = auditor.run(findings, status=1)
    copy_id("FINDING", "findings", r"(\w{16}) alert-")

    outputs |= _hand_over_evidence(auditor, Auditor(city, directory / "third-party"))
    run("dispute", page_section("Settle a dispute", guide="auditing.md"))
    recount = page_section(
        "Do a provider's receipts match the requests?", guide="routine-audits.md"
    )
    run("provider", recount)
    run("report", page_section("Reports", guide="routine-audits.md"))
    run("close", page_section("Close the investigation", guide="auditing.md"))
    return Investigation(auditor, outputs)


def _hand_over_evidence(auditor: Auditor, third_party: Auditor) -> dict[str, str]:
    """Write the proofs, and have them checked by somebody who has no mirror."""
    *proofs, download, check_bundle, check_receipts, forge, check_forgery = page_section(
        "Get evidence for one exchange", guide="auditing.md"
    )
    for command in proofs:
        auditor.run(command)
    for name in ("opened.json", "bundle.json", "receipts.json"):
        shutil.copy(auditor.directory / name, third_party.directory)
    third_party.run_in_shell(download)
    third_party.run_in_shell(forge)
    forgery = third_party.invoke(check_forgery)
    assert forgery.exit_code == 1, forgery.output
    return {
        "bundle": third_party.run(check_bundle),
        "receipts": third_party.run(check_receipts),
        "forgery": forgery.output,
    }


def list_words(output: str) -> set[str]:
    """Return the words of a command's output, without ids, numbers and times."""
    return {word for word in re.findall(r"[\w-]+", output) if not re.search(r"\d", word)}


def list_documented_words(heading: str) -> set[str]:
    """Return the words of the output that a section of the guide shows."""
    return list_words("".join(code_blocks(heading, "text", guide="auditing.md")))
