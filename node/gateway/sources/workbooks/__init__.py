"""Reads a sheet of a workbook, with everything that makes it more than a grid of values.

`sheet` defines the result (start here), and `xlsx`, `ods` and `xls` each read one format.
`archives` streams the XML of the first two within limits.
`number_formats` tells dates and codes from other numbers, and `formulas` recognizes totals.
`grid` decides whether the table in a sheet can be served.

XLSX and ODS are read here because no library reports values, formulas, formats and visibility
together without holding an object for each cell.
"""
