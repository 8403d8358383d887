"""The routes of a node and their description, made once for all tests that use them."""

from types import SimpleNamespace
from typing import cast

from node.http.app import make_routes
from node.http.openapi import describe
from node.tasks.department import Department

APP = make_routes(cast("Department", SimpleNamespace()))
"""The application. It needs no node to name its routes."""

DESCRIBED = describe(APP)
