"""Describes what people sign, as labelled rows in their language, for pages, emails and commands.

`grants`, `proposals` and `datasets` each describe every field of their subject. `rows` compares two
descriptions, so that nobody keeps a list of the changes that are worth showing.
"""
