"""Creates the tokens with which delegates vote."""

from support.cluster import Department, build_command, run


def add_delegate_token(department: Department) -> None:
    """Create a token with the delegate role at the department's node."""
    arguments = ("token", "add", "delegate", "--role", "delegate")
    config = ("--config", str(department.folder / "node.toml"))
    command = [*department.launcher, *build_command("concordat-node", *arguments, *config)]
    department.tokens["delegate"] = run(command).strip()
