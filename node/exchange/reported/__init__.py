"""Exchanges that take place outside the nodes, which a department's own gateway reports."""
