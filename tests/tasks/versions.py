"""Declares and deploys other versions of a task."""

import trio


def declare(app, function, name="send", **options):
    """Declare another version of the task with this name."""
    function.__qualname__ = name
    return app.task(**options)(function)


def copy_of(function):
    copy = type(function)(function.__code__, function.__globals__, None, function.__defaults__)
    copy.__annotations__ = function.__annotations__
    return copy


async def deploy(c, app):
    await c.stop(1)
    await c.start(1, app=app)
    await c.settle()
    await trio.sleep(2)
