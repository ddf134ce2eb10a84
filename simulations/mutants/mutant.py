"""A mutant: flowactor with one function replaced by a wrong one.

``mutant`` turns the wrong function into a ``Mutant``. It is called with the original function, and
then with the arguments of the call::

    @mutant(election._is_up_to_date, rule="followers_converge_figure7")
    def longer_log_wins(original: Original, state: RaftState, vote: Vote) -> bool:
        \"\"\"Votes go to the longer log, not to the one with the later last term.\"\"\"
        return vote.last_index >= state.log.last_index
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import chain
from typing import Any, Final

from attrs import define, frozen

from simulations.mutants.workload import FIXED_VOTERS, Workload

Original = Callable[..., Any]
"""A function or method of flowactor, or the getter of a property."""

SEEDS: Final = 50
"""Most mutants are caught by one of the first ten seeds."""


@define
class Use:
    """How often simulations called the wrong function of a mutant. If they never do, no seed can
    catch it.
    """

    calls: int = 0


@frozen
class Mutant:
    """One bug.

    Attributes:
        name: the name of the wrong function, with hyphens.
        rule: the rule that it breaks.
        story: what goes wrong because of it.
        original: the function or property that it replaces; None for a control, which is flowactor
            without any bug.
        wrong: called in place of ``original``.
        workload: the simulations that have to catch it.
        seeds: how many of them may pass before one fails.
        without: checks that are switched off, so that only the harm done by the bug counts.
        test: a test, as pytest names it, that has to fail instead of a simulation: other safeguards
            prevent the harm, or it takes too many coincidences for a small number of seeds.
    """

    name: str
    rule: str
    story: str
    original: Any = None
    wrong: Original | None = None
    workload: Workload = FIXED_VOTERS
    seeds: int = SEEDS
    without: tuple[Original, ...] = ()
    test: str = ""

    @contextmanager
    def applied(self) -> Iterator["Use"]:
        """Within this context every module of flowactor uses the wrong function."""
        use = Use()
        replaced = [(check, _do_nothing) for check in self.without]
        if self.wrong is not None:
            replaced.append((self.original, _wrapped(self.original, self.wrong, use)))
        for original, other in replaced:
            _replace(original, other)
        try:
            yield use
        finally:
            for original, other in replaced:
                _replace(other, original)


def mutant(
    original: Any,
    *,
    rule: str,
    workload: Workload = FIXED_VOTERS,
    seeds: int = SEEDS,
    without: tuple[Original, ...] = (),
    test: str = "",
) -> Callable[[Original], Mutant]:
    """Make a ``Mutant`` of the decorated function; its docstring is the story."""

    def made(wrong: Original) -> Mutant:
        return Mutant(
            name=wrong.__name__.replace("_", "-"),
            rule=rule,
            story=" ".join((wrong.__doc__ or "").split()),
            original=original,
            wrong=wrong,
            workload=workload,
            seeds=seeds,
            without=without,
            test=test,
        )

    return made


def _wrapped(original: Any, wrong: Original, use: Use) -> Any:
    if isinstance(original, property):
        return property(_wrapped(original.fget, wrong, use))

    def replacement(*args: Any, **kwargs: Any) -> Any:
        use.calls += 1
        return wrong(original, *args, **kwargs)

    return replacement


def _do_nothing(*_args: Any, **_kwargs: Any) -> None:
    pass


def _replace(old: object, new: object) -> None:
    """Let every module and class of flowactor that has ``old`` have ``new`` under the same name:
    modules import functions from each other.
    """
    modules = [
        module for name, module in sys.modules.items() if name.partition(".")[0] == "flowactor"
    ]
    values = chain.from_iterable(vars(module).values() for module in modules)
    types = {value for value in values if isinstance(value, type)}
    classes = [each for each in types if each.__module__.partition(".")[0] == "flowactor"]
    found = [
        (owner, name)
        for owner in (*modules, *classes)
        for name, value in vars(owner).items()
        if value is old
    ]
    assert found, f"no module of flowactor has {old}"
    for owner, name in found:
        setattr(owner, name, new)
