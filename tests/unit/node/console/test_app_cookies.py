"""`node.console.app`: the search for the session among a browser's cookies."""

from pathlib import Path

from support import event_loop
from support.in_process_cluster import founded

from node.config import load_config
from node.console.app import Console
from node.console.sessions import COOKIE
from node.server.wiring import running


def test_only_the_cookie_with_the_sessions_name_counts(tmp_path: Path) -> None:
    async def visit() -> None:
        async with running(load_config(founded(tmp_path) / "node.toml")) as service:
            console = Console(service)
            sessions = console.entrance.sessions
            session = sessions.with_roles("ann", "Ann", ("steward",))
            assert session is not None
            value = sessions.cookie(session)
            own, many = f"{COOKIE}={value}", "; ".join(f"c{each}=1" for each in range(5_000))
            for header in (own, f'{COOKIE}="{value}"', f"{many}; {own}", f"{own}; {many}"):
                assert console.visitor(header) == session
            for header in ("", many, value, f"not-{own}", f"other={own}", f"{own}0"):
                assert console.visitor(header) is None

    event_loop.run(visit())
