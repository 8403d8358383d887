"""The routes of a node and their description, made once for all tests that use them."""

from types import SimpleNamespace
from typing import cast

from node.http.app import create_api
from node.http.openapi import build_openapi
from node.tasks.department import Department

APP = create_api(cast("Department", SimpleNamespace()))
"""The application. It needs no node to name its routes."""

DESCRIBED = build_openapi(APP)
