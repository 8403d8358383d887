"""A department's node: the deterministic replica and everything around it.

| room        | content                                                     |
|-------------|-------------------------------------------------------------|
| `replica/`  | inputs, one turn, effects; it imports nothing of the others |
| `shell/`    | event loop, threads, clocks, disk, logs                     |
| `peers/`    | TLS, frames, queues, calls between nodes                    |
| `exchange/` | provider, consumer, sources                                 |
| `http/`     | routes for apps                                             |
| `console/`  | web pages for officials and citizens                        |
| `operator/` | the operator's commands                                     |

`server/` joins them.
"""
