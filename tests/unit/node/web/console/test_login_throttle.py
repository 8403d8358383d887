"""`login_throttle`: backoff after failed sign-ins."""

from support import event_loop

from node.web.console.login_throttle import LoginThrottle


def test_failed_logins_back_off_exponentially_until_success() -> None:
    waited: list[float] = []

    async def wait(seconds: float) -> None:
        waited.append(seconds)

    async def scenario() -> None:
        throttle = LoginThrottle(wait)
        for _ in range(7):
            await throttle.record_failure("10.0.0.1")
        await throttle.record_failure("10.0.0.2")
        throttle.record_success("10.0.0.1")
        await throttle.record_failure("10.0.0.1")

    event_loop.run(scenario())
    assert waited == [1, 2, 4, 8, 16, 30, 30, 1, 1]
