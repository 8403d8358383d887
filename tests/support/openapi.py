"""The HTTP API and its OpenAPI document, built once for all tests."""

from types import SimpleNamespace
from typing import cast

from node.replication.runtime.node import Node
from node.web.http.app import create_api
from node.web.http.openapi import build_openapi

APP = create_api(cast("Node", SimpleNamespace()))
"""The application. Listing its routes does not require a running node."""

OPENAPI_DOCUMENT = build_openapi(APP)
