"""The report for a council, as a printable page and a workbook. Start with `render`.

`content` reads typed rows from the mirror, and `highlights` selects some for the first page.
`report.html` lays them out for the page and `sheets` for the workbook. Both take their texts from
`sections`, and put values into words with `formatter`.

The report reads no clock: it depends only on the mirror, the period and the time zone.
"""
