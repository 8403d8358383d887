"""The node's HTTP interface under `/v1`, for the department's own people and apps.

Errors are RFC 9457 problems (`problems`). The headers of every answer name the block height and the
certified checkpoint that it is from. A client reads lists page by page with a cursor. A request
that writes takes an `Idempotency-Key` and waits until its record is certified. With
`wait=committed` it waits only until this node has executed the record. With `dry_run=true` it only
says whether the record would be accepted.

Modules: `app` joins all parts · `server` Uvicorn · `middleware` proxy and response headers ·
`admission` authentication and limits · `access` tokens and roles · `problems` errors · `writing`
submission of records · `models`, `consortium_models` bodies of requests and answers · `consortium`,
`catalog`, `grants`, `policies`, `emergencies`, `exchanges`, `bulk`, `records`, `streams`,
`operations` the routes.
"""
