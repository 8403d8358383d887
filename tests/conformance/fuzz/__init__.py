"""Parsers accept or refuse arbitrary bytes as documented."""
