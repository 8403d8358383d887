"""Protects a future from the cancellation of those who wait for it."""

import asyncio


def shield[Result](future: asyncio.Future[Result]) -> asyncio.Future[Result]:
    """Return a future with the same outcome, which can be cancelled without cancelling `future`.

    `asyncio.shield` logs an error if `future` fails after a waiter has been
    cancelled, even if another waiter handles the exception. That would turn every expected failure,
    such as a slow DNS lookup, into a traceback.
    """
    if future.done():
        return future
    waiter: asyncio.Future[Result] = future.get_loop().create_future()

    def copy_outcome(_: object) -> None:
        if future.cancelled():
            waiter.cancel()
            return
        error = future.exception()  # marks it as retrieved, even if the waiter has just left
        if waiter.cancelled():
            return
        if error is None:
            waiter.set_result(future.result())
        else:
            waiter.set_exception(error)

    future.add_done_callback(copy_outcome)
    waiter.add_done_callback(lambda _: future.remove_done_callback(copy_outcome))
    return waiter
