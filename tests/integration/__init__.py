"""Tests of running nodes and clusters, with one package per capability."""
