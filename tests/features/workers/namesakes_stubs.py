"""Second declarations of a worker's step, whose bodies are never meant to run."""

import flowactor as fa


@fa.step(on="post", name="deliver")
async def with_message() -> str:
    message = "only the workers have the code of " + __name__.upper()
    raise NotImplementedError(message)


@fa.step(on="post", name="deliver")
async def with_assertion() -> str:
    assert False  # noqa: B011, PT015


@fa.step(on="post", name="deliver")
async def with_empty_result() -> str:
    """The result only satisfies a type checker."""
    return ""


@fa.step(on="post", name="deliver")
async def with_late_error() -> str:
    if __name__:
        return "this is real work"
    raise RuntimeError


@fa.step(on="post")
async def deliver() -> str:
    raise NotImplementedError
