"""docs/guides/containers.md on Docker Engine and Podman."""
