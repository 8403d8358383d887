"""Connectors to a department's own systems: SQL databases, HTTP APIs, files and services.

A source is declared in its node's configuration, never on the ledger. The node reads only the
granted columns, uses bound parameters, and validates every row against the dataset's description
before releasing it.

| task                                              | module                                  |
|---------------------------------------------------|-----------------------------------------|
| the `Source` interface (start here)               | `base`                                  |
| create sources from the configuration             | `config`                                |
| convert values and evaluate conditions            | `coercion`                              |
| order rows by their values                        | `ordering`, `sql_ordering`              |
| read and look up identifiers                      | `subject_fields`                        |
| find the badly stored ones                        | `number_columns`, `similar_cells`       |
| find resident numbers that nobody would tag       | `undeclared_numbers`                    |
| find them inside text; read a sample              | `embedded_numbers`, `samples`           |
| parse localized numbers and dates                 | `locale_formats`                        |
| SQL databases                                     | `sql`, `drivers`, `sql_errors`          |
| their types and character sets                    | `sql_columns`, `charsets`               |
| the SELECT statement of a query                   | `sql_statements`                        |
| its test for an empty table                       | `sql_emptiness`                         |
| indexes for lookups in SQL databases              | `indexes`                               |
| files of any format                               | `files`, `file_tables`, `file_filters`  |
| the statement that reads one; its index           | `file_statements`, `file_indexes`       |
| load a file's edition; decide if it is served     | `editions`, `file_checks`               |
| titles, notes and totals around a table           | `layouts`                               |
| keep a parsed file in memory                      | `memory_tables`                         |
| the limits on files                               | `file_limits`, `parquet_footers`        |
| CSV and JSON files                                | `csv_files`, `json_files`               |
| the plausible encodings of a CSV file             | `encodings`                             |
| Parquet files; XLSX, XLS and ODS files            | `parquet_files`, `spreadsheets`         |
| locate rows in JSON; read and check a sheet       | `json_documents`, `workbooks`           |
| HTTP APIs                                         | `http`, `http_reader`, `http_probe`     |
| their requests and pages                          | `http_requests`, `pagination`           |
| the rows and columns in their responses           | `http_rows`                             |
| REST and SOAP services, which are not tables      | `service`                               |
| export a whole table as Parquet or CSV            | `export`, `snapshots`                   |
| sort the wide rows of a file on disk              | `line_sorter`                           |
| the SQL of an export, and the pipes around it     | `casts`, `copy_runner`                  |
"""
