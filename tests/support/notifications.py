"""Sets up email notifications on a node in this process."""

import asyncio
from dataclasses import replace

from node.config import MailSection
from node.web.handlers.context import DepartmentContext
from support.smtp_server import MailServer

TO = "stewards@registry.example"


def configure_email(
    department: DepartmentContext, server: MailServer, language: str = "en"
) -> DepartmentContext:
    """Configure a node to send email through this server."""
    config = department.node.config
    mail = MailSection(
        server=f"127.0.0.1:{server.port}",
        security="none",
        sender="node@registry.example",
        stewards=f"{TO}, deputy@registry.example",
        delegates="mayor@registry.example",
        language=language,
    )
    console = replace(config.console, public_url="https://data.example/")
    department.node.config = replace(config, mail=mail, console=console)
    return department


async def wait_for_catch_up(department: DepartmentContext, other: DepartmentContext) -> None:
    """Wait until a node has the other's records and is ready. Until then, it sends no email."""
    while (
        department.node.events.certified_height < other.node.events.certified_height
        or department.health.not_ready_reason() is not None
    ):
        await asyncio.sleep(0.01)
