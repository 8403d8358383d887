"""Automatic decisions on grant requests. A steward's decisions are in `node.handlers`."""
