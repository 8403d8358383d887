"""Locates the styles, scripts and images that the console serves under `/console/static/`."""

from importlib.resources import files

from common.client import concordat_client

STATIC_FILES = {
    file.name: file
    for directory in (files("node.web.console") / "static", files(concordat_client) / "browser")
    for file in directory.iterdir()
}
"""The console's own files and the client's JavaScript verifiers, by file name."""
