"""Plans what `concordat apply` does with a dataset."""

from functools import partial
from typing import Any

from cli.api_bodies import DatasetBody
from cli.apply_steps import Refused, Step, Write, check_dry_run
from cli.client import Client
from cli.dataset_add import fetch_entry_offer, is_unchanged, list_closing_rows
from common.i18n import Language
from common.terms.datasets import list_dataset_rows


def plan_dataset(
    client: Client, body: DatasetBody, entry: dict[str, Any] | None, *, skip_source_check: bool
) -> Step:
    """Compare a dataset with its catalogue entry, and check a difference with the node.

    Raises:
        Refused: The ledger would refuse it, or its source does not pass the check.
    """
    step = partial(Step, kind="dataset", name=body.name)
    if entry is not None and entry["status"] == "withdrawn":
        note = "it is withdrawn for good. Remove it from the files, or give it another name."
        return step(action="blocked", note=note)
    published = entry and fetch_entry_offer(client, entry)
    offer = body.model_dump(exclude_defaults=True)  # an older node may not know every member
    rows = list_dataset_rows(Language("en"), offer, published)
    if not rows and not body.not_resident_numbers:  # spares the source a scan
        return step(action="unchanged")
    if entry is None:
        write = Write("POST", "/v1/datasets", offer, basis=0)
    else:
        kept = {field.name for field in body.fields}
        if removed := [field["name"] for field in entry["fields"] if field["name"] not in kept]:
            # Reverting a commit must not do what no later commit can undo.
            note = (
                f"the file lacks {', '.join(removed)}, and a removal is permanent. Restore the "
                f"file, or run `concordat dataset remove-field {body.name} {' '.join(removed)}`."
            )
            return step(action="blocked", rows=rows, note=note)
        write = Write("PUT", f"/v1/datasets/{body.name}", offer, basis=entry["version"])
    result = client.write(write.method, write.path, offer, dry_run=True)
    check_dry_run(result)
    if entry is not None and is_unchanged(client, offer, result):
        return step(action="unchanged")
    warnings = [each for each in result["warnings"] if each not in body.accepted_warnings]
    # Files name no publisher, so only the source shows that this is the right department.
    if entry is None and body.delivery == "nodes" and result.get("has_source") is False:
        warnings = warnings or ["this department's node has no source for the dataset"]
    if findings := result.get("refusals") or ([] if skip_source_check else warnings):
        waiver = "" if result.get("refusals") else " --skip-source-check publishes anyway."
        raise Refused(f"the check of the source failed: {'; '.join(findings)}.{waiver}")
    return step(
        action="create" if entry is None else "change",
        rows=rows + (list_closing_rows(client, offer) if entry else []),
        note="" if rows else "the node has yet to record not_resident_numbers or a nested field",
        write=write,
        warnings=warnings,
    )
