"""Runs and maintains a node: the server process and the `concordat-node` command.

This part assembles the other four, and must not know how a request is served or a record is
validated. The server imports none of the operator's commands.

Start with `node.admin.server.wiring`.

    server/     starts, reloads and stops the process
    doctor/     diagnoses a node's set-up
    founding/   founds a consortium over the network
    commands/   the command line

The modules beside them do the work of commands such as `init`, `dev` and `backup`.
"""
