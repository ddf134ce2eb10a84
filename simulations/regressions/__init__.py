"""Simulations that failed once. They are replayed with every test run, and must pass.

The modules of this package hold them as data, one constant for each: ``LATE_FOUNDER`` of
``bootstrap`` is the regression ``late-founder``. To add one, either

- describe the run as a ``Regression`` in the module of its subject, or
- put a script that ``python -m flowactor simulate`` or ``python -m simulations.swarm`` printed into
  this folder, as it is. ``python -m simulations NAME --keep`` writes such a script by itself. Its
  name is that of the regression, and its docstring the story.

Run the simulation without the fix first: it has to fail. The story says what went wrong, and what
prevents it now. What the seed decides (delays, time-outs) changes when flowactor uses more or fewer
random numbers; the listed requests and faults do not. So shrink a run before you add it.
"""

from collections.abc import Mapping
from functools import partial
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules
from types import ModuleType

from attrs import frozen

from flowactor.simulation.as_python import script_of
from flowactor.simulation.outcome import Failure, Outcome
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Act, CompareAndSet, Depth, Read, Scenario, Write
from flowactor.simulation.strike import Strike
from simulations.queues import app_path
from simulations.workflows import app

__all__ = [
    "Regression",
    "add_script",
    "find_regressions",
    "node_scenario",
    "replay",
    "variable_acts",
]


@frozen(kw_only=True)
class Regression:
    """A simulation that once revealed a bug.

    Attributes:
        story: what went wrong, and what prevents it now.
        scenario, depth, strike: the simulation.
    """

    story: str
    scenario: Scenario
    depth: Depth = Depth.CORE
    strike: Strike | None = None


node_scenario = partial(
    Scenario, app=app, healing_seconds=90.0, sockets=False, deviations=frozenset()
)
"""The settings that most regressions at node depth have in common."""


def variable_acts(text: str) -> tuple[Act, ...]:
    """Requests for replicated variables, separated by commas. ``0.5 x=7 2`` means that client 2
    writes 7 to ``x`` after 0.5 s; ``x?`` reads it, and ``x~7`` sets it if it is unchanged.
    """
    acts: list[Act] = []
    for request in text.split(","):
        at, what, client = request.split()
        name, operator, value = what[0], what[1], what[2:]
        match operator:
            case "=":
                acts.append(Write(float(at), name, int(value), int(client)))
            case "~":
                acts.append(CompareAndSet(float(at), name, int(value), int(client)))
            case _:
                acts.append(Read(float(at), name, int(client)))
    return tuple(acts)


def find_regressions() -> Mapping[str, Regression]:
    """All regressions by name."""
    found: dict[str, Regression] = {}
    for name in sorted(info.name for info in iter_modules(__path__)):
        module = import_module(f"{__name__}.{name}")
        if hasattr(module, "SCENARIO"):
            found[name.replace("_", "-")] = _of_script(module)
            continue
        for constant, value in vars(module).items():
            if isinstance(value, Regression):
                found[constant.lower().replace("_", "-")] = value
    return found


def _of_script(module: ModuleType) -> Regression:
    return Regression(
        story=(module.__doc__ or "").strip(),
        scenario=module.SCENARIO,
        depth=module.DEPTH,
        strike=getattr(module, "STRIKE", None),
    )


def replay(regression: Regression) -> Outcome:
    """Run the simulation again."""
    return simulate(regression.scenario, regression.depth, keep=True, strike=regression.strike)


def add_script(
    folder: Path,
    name: str,
    scenario: Scenario,
    depth: Depth,
    failure: Failure,
    strike: Strike | None = None,
) -> Path:
    """Write a simulation that failed into ``folder``, as a script; returns the file.

    Raises:
        FileExistsError: there is a file of this name.
    """
    path = folder / f"{name.replace('-', '_')}.py"
    script = script_of(
        scenario, app=app_path(scenario), depth=depth, failure=failure, strike=strike
    )
    # Here the modules of ``simulations`` and ``flowactor`` are imported in one block.
    script = script.replace("\n\nfrom simulations.", "\nfrom simulations.", 1)
    with path.open("x", encoding="utf-8") as file:
        file.write(script)
    return path
