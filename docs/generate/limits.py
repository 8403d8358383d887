"""The table of limits, with the figures taken from the code."""

from typing import NamedTuple

from concordat_client.encoding import READ_BYTES_MAX

from audit.file_limits import PROOF_FILE, VOTER_CHAIN_FILE
from audit.openings import OPENING_BYTES_MAX
from audit.proofs import format as proof_format
from audit.sources import live_source
from cli import apply_documents, apply_files, client, import_xroad
from cli.audit import bundle_content
from common import cedar, file_limits
from common.bounded_files import FileLimit
from common.bounded_files import format_size as size
from common.json_structure import JSON_DEPTH_MAX
from contracts.catalogue import FIELDS_MAX
from contracts.exchanges import QUERY_BYTES_MAX
from contracts.policies import POLICY_BYTES_MAX
from docs.generate.markdown import table
from node.admin import backup
from node.admin.server.http_server import HEADERS_BYTES_MAX
from node.config import HttpSection, LimitsSection
from node.gateway.drafting import interfaces, json_schemas, references, services, wsdl
from node.gateway.protocols import bodies, json, multipart, xml
from node.gateway.sources import file_limits as registers
from node.gateway.sources import http, http_reader
from node.outbound import upstream
from node.privacy.oidc import issuer_client
from node.replication import witness_client
from node.replication.peers import frames
from node.web.console.app import FORM_FIELDS_MAX
from node.web.http import admission
from node.web.http.json_limits import JSON_VALUES_MAX
from node.web.http.routes.external_exchanges import ENTRY_BYTES_MAX

_HTTP, _LIMITS = HttpSection(), LimitsSection()


class Row(NamedTuple):
    """One kind of input.

    Attributes:
        beyond: What happens beyond the limit, and what to do.
        file: The limit, if it is that of a file that is read whole.
    """

    input: str
    limit: str
    beyond: str
    file: FileLimit | None = None


def _file_row(name: str, limit: FileLimit) -> Row:
    return Row(name, size(limit.bytes_max), limit.remedy, limit)


_SOURCES = {
    "register-file": Row(
        "Register file",
        f"CSV: {size(registers.CSV_BYTES_MAX)}. JSON: {size(registers.JSON_BYTES_MAX)}. "
        f"Either: {registers.ROWS_MAX:,} rows, {size(registers.TABLE_BYTES_MAX)} in memory after "
        "compression",
        "`dataset add` stops, and a node's lookups fail with `source-invalid-data`, as in the next "
        "five rows. Convert the file to Parquet.",
    ),
    "register-columns": Row(
        "Columns of a file",
        f"{registers.COLUMNS_MAX:,}, with names of {registers.NAME_CHARACTERS_MAX:,} characters",
        "Export fewer columns.",
    ),
    "register-row": Row(
        "Row of a file other than Parquet",
        f"{size(registers.ROW_BYTES_MAX)}; skipped lines, {size(registers.SKIPPED_BYTES_MAX)}",
        "Check the file's quotation marks and layout.",
    ),
    "json-register": Row(
        "Structure of a JSON register",
        f"{registers.DEPTH_MAX} levels in a row, {registers.JSON_CELLS_MAX:,} rows times keys, "
        f"{registers.JSON_MEMBERS_MAX:,} keys in an object around the rows",
        "Convert the file to Parquet.",
    ),
    "workbook": Row(
        "Workbook",
        f"{size(registers.WORKBOOK_BYTES_MAX)}, {registers.SHEETS_MAX:,} sheets, "
        f"{size(registers.UNPACKED_BYTES_MAX)} unpacked, "
        f"{size(registers.WORKBOOK_MEMORY_BYTES_MAX)} in memory. Both are less for a small file.",
        "Save the table as CSV.",
    ),
    "parquet": Row(
        "Parquet file",
        f"{registers.PARQUET_ROWS_MAX:,} rows, a footer of {size(registers.FOOTER_BYTES_MAX)}",
        "Write larger row groups, or split the file.",
    ),
    "table-columns": Row(
        "Fields of a dataset from a file or table",
        f"{FIELDS_MAX}",
        "`dataset add` stops. Choose the columns with `--field`. Other drafts take the first.",
    ),
    "result": Row(
        "Result of a query",
        f"{_LIMITS.result_rows_max:,} rows (`limits.result_rows_max`), "
        f"{size(_LIMITS.result_bytes_max)} (`limits.result_bytes_max`)",
        "`query-refused`. Narrow the query, or export. A database cell is read before it counts.",
    ),
    "http-page": Row(
        "Response of an HTTP table",
        f"The result's limit plus {size(http.ROW_OVERHEAD_BYTES)} per permitted row; for an "
        f"export, {size(http.EXPORT_BYTES_MAX)}. A value counts as "
        f"{http_reader.VALUE_BYTES_MIN} bytes or more.",
        "`source-invalid-data`. Request smaller pages.",
    ),
}

_DESCRIPTIONS = {
    "description": Row(
        "OpenAPI or WSDL description, with the files that it refers to",
        f"{size(references.DESCRIPTION_FILE.bytes_max)}, {references.FILES_MAX:,} files, "
        f"{services.FILE_OPERATIONS_MAX:,} operations, {interfaces.STEPS_MAX:,} values once "
        "references and YAML aliases are followed",
        references.DESCRIPTION_FILE.remedy,
    ),
    "description-structure": Row(
        "One file of a description",
        f"YAML: {json_schemas.NESTING_MAX} levels. XML: {wsdl.ELEMENTS_MAX:,} elements, "
        f"{xml.NESTING_MAX} levels and namespaces, as many attributes of an element",
        "Correct the file.",
    ),
}

_REQUESTS = {
    "request-headers": Row(
        "Request line and headers",
        size(HEADERS_BYTES_MAX),
        "Status 400, unless they have arrived whole.",
    ),
    "request-body": Row(
        "Request body",
        f"{size(_HTTP.body_bytes_max)} (`http.body_bytes_max`), {JSON_VALUES_MAX:,} JSON values, "
        f"{JSON_DEPTH_MAX} levels",
        "`body-too-large` or `invalid-request`. Send several requests.",
    ),
    "call-body": Row(
        "Request body of a service call, after decompression",
        f"{size(_LIMITS.call_body_bytes_max)} (`limits.call_body_bytes_max`)",
        "`body-too-large`.",
    ),
    "call-structure": Row(
        "Body of a call that the node has to read",
        f"JSON: {json.REQUEST_VALUES_MAX:,} values, {json.REQUEST_DEPTH_MAX} levels. "
        f"XML: {xml.NESTING_MAX} levels or attributes. Form: {bodies.FORM_FIELDS_MAX} parameters. "
        f"SOAP: {multipart.PARTS_MAX:,} parts. Located identifiers, with the URL and headers: "
        f"{size(QUERY_BYTES_MAX)}",
        "`invalid-call`. Send several calls.",
    ),
    "reported-entry": Row(
        "Entry in a stream of reported exchanges",
        size(ENTRY_BYTES_MAX),
        "The entry is refused as `malformed-entry`.",
    ),
    "form": Row(
        "Form or upload in the console",
        f"{size(admission.SESSION_FORM_BYTES_MAX)}, {FORM_FIELDS_MAX:,} fields; before signing in, "
        f"{size(admission.ANONYMOUS_FORM_BYTES_MAX)}",
        "An error page. Use the command line.",
    ),
    "policy": Row(
        "Policy",
        f"{size(POLICY_BYTES_MAX)}, {cedar.TOKENS_MAX:,} tokens, {cedar.NESTING_MAX} levels",
        "It is not published. Simplify it.",
    ),
}

_FILES = {
    "settings-file": _file_row(
        "`node.toml`, a context, a service's review, `--grants`", file_limits.SETTINGS_FILE
    ),
    "secret-file": _file_row(
        "Key, token or password, also on standard input", file_limits.SECRET_FILE
    ),
    "pem-file": _file_row("Certificates or TLS key (PEM)", file_limits.PEM_FILE),
    "tokens-file": _file_row("`tokens.json`", file_limits.TOKENS_FILE),
    "genesis-file": _file_row("Genesis, enrolment or invitation", file_limits.GENESIS_FILE),
    "document-file": _file_row(
        "File with an offer, policy, calendar or vocabulary", file_limits.DOCUMENT_FILE
    ),
    "apply-file": Row(
        "File of `apply`",
        f"{size(apply_files.FILE_BYTES_MAX)}, {apply_documents.VALUES_MAX:,} values, "
        f"{apply_documents.NESTING_MAX} levels; {apply_files.OBJECTS_MAX:,} objects in a run",
        "Nothing is applied. Apply it in parts.",
    ),
    "monitoring-file": Row(
        "X-Road monitoring data",
        f"{size(import_xroad.MONITORING_FILE.bytes_max)}, "
        f"{import_xroad.MONITORING_VALUES_MAX:,} values",
        import_xroad.MONITORING_FILE.remedy,
        import_xroad.MONITORING_FILE,
    ),
    "backup": Row(
        "Configuration files in a backup",
        f"{size(backup.FILES_BYTES_MAX)} together",
        "No backup is written. Check the paths in `node.toml`.",
    ),
    "proof-file": _file_row("Proof", PROOF_FILE),
    "voter-chain-file": _file_row("Voter chain or checkpoint", VOTER_CHAIN_FILE),
    "proof-values": Row(
        "JSON values in a proof, voter chain or checkpoint",
        f"{proof_format.JSON_VALUES_MAX:,}",
        "It is invalid.",
    ),
    "bundle-content": Row(
        "Query result for `audit check --content`",
        f"{size(bundle_content.ROWS_BYTES_MAX)}, {bundle_content.ROWS_ARRAYS_MAX:,} rows",
        "Pass only that exchange's result.",
    ),
    "opening": Row("Line in a file of openings", size(OPENING_BYTES_MAX), "Fetch them again."),
    "client-file": Row(
        "File that the Python client verifies",
        size(READ_BYTES_MAX),
        "Check that this is the right file.",
    ),
}

_RESPONSES = {
    "node-response": Row(
        "Response of a node to a command, other than a download",
        f"{size(client.RESPONSE_BYTES_MAX)}; a page of the ledger or a proof, "
        f"{size(live_source.PAGE_BYTES_MAX)}",
        "The command fails. Check its URL.",
    ),
    "peer-frame": Row(
        "Frame from another node",
        f"{size(frames.FRAME_BYTES_MAX)}; the first, {size(frames.HELLO_BYTES_MAX)}",
        "The connection is closed.",
    ),
    "issuer-response": Row(
        "Response of an identity provider",
        size(issuer_client.RESPONSE_BYTES_MAX),
        "The sign-in fails.",
    ),
    "token-response": Row(
        "Response of a source's OAuth token endpoint",
        size(upstream.TOKEN_RESPONSE_BYTES_MAX),
        "The source is unavailable.",
    ),
    "witness-response": Row(
        "Response of a witness",
        size(witness_client.RESPONSE_BYTES_MAX),
        "The checkpoint lacks its cosignature.",
    ),
}

_SECTIONS = {
    "Sources": _SOURCES | _DESCRIPTIONS,
    "Requests": _REQUESTS,
    "Files of commands and nodes": _FILES,
    "Responses": _RESPONSES,
}

ROWS = {key: row for section in _SECTIONS.values() for key, row in section.items()}
"""Every row, by the key under which `tests/integration/limits/` lists its test."""


def render() -> str:
    """Return the table."""
    lines = []
    for title, section in _SECTIONS.items():
        lines.append((f"**{title}**", "", ""))
        lines += [(row.input, row.limit, row.beyond) for row in section.values()]
    return table(("Input", "Limit", "Beyond it"), lines)
