"""Differential tests: real clients call real servers, directly and through two nodes."""
