"""The node's HTTP API under `/v1`, for the department's own users and applications.

Errors are RFC 9457 problem details. Every response has headers with the node's block height and its
latest certified checkpoint. Lists use cursor pagination. A write request accepts an
`Idempotency-Key` and waits until its record is certified. With `wait=committed` it waits only until
this node has executed the record. With `dry_run=true` it only reports whether the record would be
accepted.

Start with `app`, which assembles the FastAPI application. A request passes through `middleware`
(proxy and response headers), `admission` (authentication and limits) and `authorization` (roles) to
a function in `routes`. The use cases, the schemas of bodies and the list of errors are in
`node.web.handlers`. `exception_handlers` converts errors to responses.
"""
