"""The roles that an API token or a console user can have."""

from typing import Literal, get_args

Role = Literal["app", "steward", "delegate", "auditor", "dpo", "operator", "portal", "reporter"]


ROLES: tuple[Role, ...] = get_args(Role)


READER_ROLES = ("steward", "delegate", "auditor", "dpo", "operator")
"""The roles of a department's staff, which may read the ledger and use the console."""
