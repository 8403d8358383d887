"""Scripted and randomized tests of small clusters that run only the consensus core."""
