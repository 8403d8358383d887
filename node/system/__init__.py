"""Operating system and event loop utilities that know nothing about the ledger."""
