"""Object-level authorization: the datasets, grants and records that a token may see or change.

`node.web.http.authorization` decides which routes a role may call. Within a route, two limits
apply:

- A token with `datasets` is limited to these datasets and their grants, whatever its role.
- An application's token is limited to the grants of its department that name its application.
"""

from contracts.catalogue import Dataset, DatasetOffer, DatasetWithdraw, get_dataset
from contracts.emergencies import EmergencyStart
from contracts.grants import Grant, GrantRequest, get_grant
from contracts.policies import PolicyPublish, PolicyWithdraw
from contracts.registry import CONTRACTS, decode_body, list_grant_ids
from contracts.state import View
from ledger.codec import Format
from ledger.errors import Malformed
from ledger.records import Record
from node.gateway.exchange.errors import ExchangeRefused
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem
from node.web.tokens import Token


def check_scope(token: Token, dataset: str) -> None:
    """Raise Problem if the dataset ("publisher/name") is outside the token's scope."""
    if not token.covers(dataset):
        raise _outside_scope(token)


def check_unscoped(token: Token) -> None:
    """Raise Problem if the token has a scope. For responses that cannot be filtered by dataset."""
    if token.datasets:
        raise _outside_scope(token)


def _outside_scope(token: Token) -> Problem:
    return Problem("outside-scope", f"token {token.name} is limited to {', '.join(token.datasets)}")


def may_see_grant(token: Token, department: str, grant: Grant) -> bool:
    """Return whether a token of `department` may see a grant."""
    if not token.covers(grant.request.dataset_name):
        return False
    if token.application is None:
        return True
    return grant.consumer == department and token.application in grant.request.applications


def check_may_use(consumer: str, token: Token, grant: Grant) -> None:
    """Raise Problem unless the grant names the token's application and is within its scope.

    Application names are unique only within a department, so `consumer` must hold the grant.
    The provider checks the application too. Checking it here keeps an application from learning
    about other grants through their errors, and from adding denials to them.
    """
    check_scope(token, grant.request.dataset_name)
    applications = grant.request.applications if grant.consumer == consumer else ()
    if token.application is not None and token.application not in applications:
        detail = f"the grant does not name {token.application} of {consumer}"
        raise Problem("denied", detail, code="application-not-granted")


def check_is_table(dataset: Dataset) -> None:
    """Raise Problem for a service, which can be neither queried nor exported."""
    if dataset.service is not None:
        name = f"{dataset.publisher}/{dataset.offer.name}"
        detail = f"{name} is a service, not a table: call it at /v1/services/{name}"
        raise Problem("invalid-request", detail)


def get_visible_grant(department: DepartmentContext, token: Token, grant_id: str) -> Grant:
    """Return a grant. Raises the same Problem if it does not exist and if it is hidden."""
    grant = get_grant(department.node.view(), bytes.fromhex(grant_id))
    if grant is not None and may_see_grant(token, department.name, grant):
        return grant
    raise Problem("not-found", f"there is no grant {grant_id}{_describe_limits(token)}")


def check_record_visible(department: DepartmentContext, token: Token, record_id: str) -> None:
    """Raise Problem if the token is restricted, and the record is hidden or missing. Blocks."""
    if token.is_restricted:
        get_visible_record(department, department.node.view(), token, record_id)


def get_visible_record(
    department: DepartmentContext, view: LedgerView, token: Token, record_id: str
) -> StoredRecord:
    """Return a record. Raises the same Problem if it is missing and if it is hidden. Blocks."""
    record = view.find_record(bytes.fromhex(record_id))
    if record is not None and may_see_record(token, department.name, view, record):
        return record
    raise Problem("not-found", f"there is no record {record_id}{_describe_limits(token)}")


def _describe_limits(token: Token) -> str:
    application = "" if token.application is None else f" for the application {token.application}"
    return application + (f" on {', '.join(token.datasets)}" if token.datasets else "")


def may_see_record(token: Token, department: str, view: View, record: StoredRecord) -> bool:
    """Return whether a token of `department` may see a record.

    A batch of receipts is visible if one of its grants is, because it can only be verified whole.
    Records about no dataset, such as ballots, are hidden only from applications.
    """
    if not token.is_restricted:
        return True
    if token.application is None:
        datasets = list_datasets(view, record.header.department, record.body)
        return not datasets or any(map(token.covers, datasets))
    if not record.header.kind.startswith(("grant.", "emergency.", "exchange.", "write.")):
        return False
    return any(may_see_grant_id(token, department, view, each) for each in record.grant_ids)


def may_see_grant_id(token: Token, department: str, view: View, grant_id: bytes) -> bool:
    """Return whether a grant exists and a token of `department` may see it."""
    grant = get_grant(view, grant_id)
    return grant is not None and may_see_grant(token, department, grant)


def check_write_scope(department: DepartmentContext, token: Token, record: Record) -> None:
    """Raise Problem if a record concerns a dataset outside the token's scope.

    An unknown grant is outside every scope, because it could appear before the record is executed.
    """
    if not token.datasets or record.header.kind not in CONTRACTS:
        return
    try:
        body = decode_body(record.header)
    except Malformed as error:
        raise Problem("refused", str(error), code="malformed-record") from None
    for dataset in list_datasets(department.node.executed_view(), record.header.department, body):
        check_scope(token, dataset)


def list_datasets(view: View, author: str, body: Format) -> list[str]:
    """List the datasets that a record body concerns, with "" for each unknown grant."""
    match body:
        case GrantRequest():
            return [body.dataset_name]
        case EmergencyStart():
            return [body.request.dataset_name]
        case DatasetOffer() | DatasetWithdraw():
            return [f"{author}/{body.name}"]
        case PolicyPublish() | PolicyWithdraw():
            return [f"{author}/{body.dataset}"]
    grants = (get_grant(view, grant_id) for grant_id in list_grant_ids(body))
    return ["" if grant is None else grant.request.dataset_name for grant in grants]


def get_external_grant(
    department: DepartmentContext, token: Token, grant_id: bytes
) -> tuple[Grant, Dataset]:
    """Return a grant under which a token may report and its dataset, or raise ExchangeRefused."""
    view = department.node.view()
    grant = get_grant(view, grant_id)
    if grant is None:
        raise ExchangeRefused("unknown-grant", grant_id.hex())
    request = grant.request
    if not token.covers(request.dataset_name):
        raise ExchangeRefused("outside-scope", f"the token is for {', '.join(token.datasets)}")
    dataset = get_dataset(view, request.provider, request.dataset)
    if dataset is None or dataset.offer.delivery != "external":
        raise ExchangeRefused("delivered-by-nodes", f"the nodes deliver {request.dataset_name}")
    return grant, dataset
