"""docker/README.md on Docker Engine and Podman."""
