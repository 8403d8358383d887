"""Automatic decisions on grant requests. A steward's decisions are in `node.web.handlers`."""
