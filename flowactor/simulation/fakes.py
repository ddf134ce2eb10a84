"""Replaces the steps and the lifespan of an app for the duration of a simulation."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from inspect import isasyncgenfunction, iscoroutinefunction
from typing import Any

from flowactor._support.lazy_annotations import read_signature
from flowactor.errors import ConfigurationError
from flowactor.workflow import App, Step

Function = Callable[..., Any]
FakePairs = tuple[tuple[Function, Function], ...]
Fakes = Mapping[Any, Function] | FakePairs
"""Maps steps, and the lifespan of the app, to the functions that replace them."""


def to_pairs(fakes: Fakes) -> FakePairs:
    """Return the fakes in a form that is hashable.

    Raises:
        ConfigurationError: ``fakes`` is not a mapping.
    """
    given: Iterable[Any] = fakes.items() if isinstance(fakes, Mapping) else fakes
    try:
        return tuple((real, fake) for real, fake in given)
    except (TypeError, ValueError):
        raise ConfigurationError(
            f"fakes is {fakes!r:.80}, but it must be a dict: write fakes={{charge: fake_charge}}"
        ) from None


@contextmanager
def faked(app: App, fakes: FakePairs, worker_app: App | None = None) -> Iterator[None]:
    """Use the fakes in this block. The fake of a step also replaces its body in ``worker_app``.

    Raises:
        ConfigurationError: something is neither a step nor the lifespan, or its fake does not fit.
    """
    apps = (app,) if worker_app is None else (app, worker_app)
    # Remember the original lifespans, because the loop replaces them.
    lifespans = [(each, each.lifespan) for each in apps]
    with ExitStack() as restoring:
        for real, fake in fakes:
            name = getattr(real, "__name__", repr(real))
            if isinstance(fake, Step) or not callable(fake):
                raise ConfigurationError(
                    f"the fake of {name} is {fake!r:.80}, but it must be a function without"
                    " @fa.step"
                )
            if isinstance(real, Step):
                restoring.enter_context(real.replaced(fake))
                for step in () if worker_app is None else worker_app.steps:
                    if step.name == real.name:
                        restoring.enter_context(step.replaced(fake))
            elif owners := [each for each, lifespan in lifespans if lifespan and real == lifespan]:
                _check_lifespan(fake)
                for owner in owners:
                    restoring.callback(setattr, owner, "lifespan", real)
                    owner.lifespan = fake
            else:
                raise ConfigurationError(
                    f"{name} cannot be replaced with a fake: it is neither a step nor the lifespan"
                    " of the app"
                )
        yield


def _check_lifespan(fake: Function) -> None:
    """Reject a fake that needs arguments, or that is an undecorated async function."""
    try:
        # This raises if the function has a required parameter.
        read_signature(fake).bind()
    except TypeError:
        fits = False
    else:
        fits = not (isasyncgenfunction(fake) or iscoroutinefunction(fake))
    if not fits:
        raise ConfigurationError(
            "the fake of the lifespan must take no arguments and return an async context manager:"
            " decorate it with @contextlib.asynccontextmanager"
        )
