"""`python -m node`: the same as `concordat-node`."""

from node.admin.commands import main

__all__ = ["main"]

if __name__ == "__main__":
    main()
