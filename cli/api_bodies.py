"""The node's schemas of request bodies, so that commands repeat neither its rules nor defaults."""

from node.web.handlers.schemas.sharing import PATTERN_DESCRIPTIONS, DatasetBody, GrantRequestBody

__all__ = ["PATTERN_DESCRIPTIONS", "DatasetBody", "GrantRequestBody"]
