"""The roles that an API token or a console user can have."""

from typing import Literal, get_args

Role = Literal["app", "steward", "delegate", "auditor", "operator", "portal"]


ROLES: tuple[str, ...] = get_args(Role)


READER_ROLES = tuple(role for role in ROLES if role != "portal")
"""The roles that may read the ledger."""
