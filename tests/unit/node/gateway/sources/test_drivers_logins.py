"""A database's password is neither tried again and again, nor shown in an error."""

from unittest.mock import Mock

import pytest
from sqlalchemy import make_url

from node.gateway.sources.drivers import pool
from node.gateway.sources.drivers.base import Driver
from node.gateway.sources.drivers.postgresql import parse_url


def test_slowly_rejected_password_is_not_retried_in_the_background(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pool, "SLOW_FAILURE_S", 0)
    engine, start_attempt = Mock(), Mock()
    engine.connect.side_effect = OSError('FATAL: LDAP authentication failed for user "node"')
    connections = pool.ConnectionPool(engine, Mock(), connect_wait_s=3)
    monkeypatch.setattr(connections, "_start_attempt", start_attempt)
    with pytest.raises(pool.ConnectionFailed):
        connections.renew()
    start_attempt.assert_not_called()


def test_odbc_connection_string_has_the_current_password() -> None:
    library = Mock(paramstyle="qmark", version="5.2.0", Error=OSError)
    library.connect.side_effect = ConnectionError
    url = make_url("mssql+pyodbc://gateway@127.0.0.1/registry?driver=ODBC")
    driver = Driver(url, iter(["old", "new"]).__next__, module=library)
    for password in ("old", "new"):
        with pytest.raises(pool.ConnectionFailed):
            driver.pool.renew()
        assert f"PWD={password}" in library.connect.call_args.args[0]


@pytest.mark.parametrize(
    "rest",
    [
        "u:a@SECRET/x@db/d",
        "u:SECRET@a/d?sslmode=disable,postgresql://u:SECRET@b/d",
        "u@a:1,b:2/d?password=a@SECRET",
    ],
)
def test_url_whose_password_could_be_taken_for_a_host_is_refused(rest: str) -> None:
    with pytest.raises(ValueError, match="%40") as caught:
        parse_url(f"postgresql://{rest}")
    assert "SECRET" not in str(caught.value)
