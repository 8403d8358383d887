"""Generators for the reference pages. Run them with `make docs`."""
