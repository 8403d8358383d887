"""All inference about sources: suggestions that a person confirms before they take effect.

Code that serves data never imports this package, as the import layers enforce.

| to                                                | see             |
|---------------------------------------------------|-----------------|
| suggest the settings of a file source             | `file_settings` |
| find the table among a file's titles and notes    | `layouts`       |
| find the rows inside a JSON object                | `json_rows`     |
| notice rows that may be totals                    | `totals`        |
| stop instead of guessing                          | `questions`     |
| examine all values of a file's column             | `column_scans`  |
| report the steps of a long draft                  | `progress`      |
| infer types and notations                         | `field_types`   |
| draft a dataset from a source's columns           | `datasets`      |
| compare a source with a dataset before publishing | `source_checks` |
| compare columns with the resident number          | `subject_checks`|
| propose a service from its OpenAPI or WSDL file   | `services`      |
| read those files                                  | `openapi`,      |
|                                                   | `json_schemas`, |
|                                                   | `wsdl`          |
| merge a description's files, or download them     | `bundles`       |
| derive the file that members may read             |`published_files`|
| find the identifiers that a steward has named     | `identifiers`   |
| apply a steward's corrections to such a proposal  | `review`        |
| select operations by pattern                      | `patterns`      |
| extend a published operation                      | `revisions`     |
| find what else an operation's grant could reach   | `reachability`  |
| add a source to node.toml                         | `config_editor` |
"""
