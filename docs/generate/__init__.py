"""Generators for the reference pages, and the MkDocs hook. Run them with `make docs`."""
