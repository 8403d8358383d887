"""Tests of the Python client, the browser verifier and the example applications."""
