"""Consortium settings under which a retention period ends during a test."""

from ledger.genesis import Setting

SETTINGS = (Setting("index-interval-ms", 1_000), Setting("retention-period-ms", 1_000))
