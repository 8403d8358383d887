"""`app`: finding the session cookie in a Cookie header."""

from pathlib import Path

from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.console.app import Console
from node.web.console.sessions import SESSION_COOKIE


def test_only_exact_session_cookie_name_is_accepted(tmp_path: Path) -> None:
    async def visit() -> None:
        async with run_node(
            load_config(bootstrap_single_node(tmp_path) / "node.toml")
        ) as department:
            console = Console(department)
            sessions = console.authenticator.sessions
            session = sessions.start_with_roles("ann", "Ann", ("steward",))
            assert session is not None
            value = sessions.cookie(session)
            own, many = (
                f"{SESSION_COOKIE}={value}",
                "; ".join(f"c{each}=1" for each in range(5_000)),
            )
            for header in (own, f'{SESSION_COOKIE}="{value}"', f"{many}; {own}", f"{own}; {many}"):
                assert console.get_session(header) == session
            for header in ("", many, value, f"not-{own}", f"other={own}", f"{own}0"):
                assert console.get_session(header) is None

    event_loop.run(visit())
