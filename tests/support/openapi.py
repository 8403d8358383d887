"""The HTTP API and its OpenAPI document, built once for all tests."""

from types import SimpleNamespace
from typing import cast

from node.http.app import create_api
from node.http.openapi import build_openapi
from node.runtime.node import Node

APP = create_api(cast("Node", SimpleNamespace()))
"""The application. Listing its routes does not require a running node."""

OPENAPI_DOCUMENT = build_openapi(APP)
