"""Input past each limit is refused under a cap on memory and CPU time."""
