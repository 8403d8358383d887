"""Tests of the whole product from outside: node processes, browsers, packages and faults."""
