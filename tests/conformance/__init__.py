"""Comparisons with a reference: papers, recorded bytes, other implementations and tools."""
