"""The options of ``simulate`` as a value that can be sent to worker processes.

The plan is pickled, so it holds import paths instead of the user's objects. ``command`` derives the
options from the names of its fields, so a new field needs an option of the same name.
"""

import json
import multiprocessing
import shlex
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import cache, partial
from random import Random
from typing import Any, Final, TypeVar

from attrs import evolve, fields_dict, frozen

from flowactor.cli.commands.node import load_app, load_attribute
from flowactor.codec.json.numbers import parse_number
from flowactor.errors import ConfigurationError
from flowactor.identity import BACKUP_TYPE
from flowactor.simulation.as_python import script_of
from flowactor.simulation.campaign import play
from flowactor.simulation.fakes import Function, faked
from flowactor.simulation.faults import KINDS
from flowactor.simulation.generate.client_load import draw_answers, draw_run
from flowactor.simulation.generate.scenarios import draw_scenario
from flowactor.simulation.outcome import Failure, Outcome
from flowactor.simulation.real_steps.run import References
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Act, Depth, Invariant, Scenario, check_invariants
from flowactor.simulation.strike import Strike
from flowactor.workflow import App

T = TypeVar("T")

SEEDS_AT_ONCE: Final = 4
"""Seeds per task of a worker. Few, so that little work is wasted after a failure."""


@frozen(kw_only=True)
class SimulationPlan:
    """Everything that determines simulations, except their seeds.

    Attributes:
        app_path: ``MODULE:ATTR``.
        workflow: the type to test; empty if the app has only one.
        input: its arguments as JSON: an array, or a single argument.
        kinds: the kinds of faults.
        nodes: the number of nodes.
        depth: how much of a node is simulated.
        seconds: simulated time during which faults happen.
        healing_seconds: simulated time after that, within which everything must end.
        cancels: also cancel or terminate some runs.
        resolve: JSON with which a promise of each run is answered; empty for none.
        invariants: the user's checks, each as ``MODULE:FUNCTION``.
        fakes: each as ``MODULE:STEP=MODULE:FUNCTION``.
        real_steps, setup, state: see ``Scenario``. The functions are ``MODULE:FUNCTION``, or empty.
        worker_app: ``MODULE:ATTR`` of the workers' app; empty if the steps' bodies are in the app.
    """

    app_path: str
    workflow: str = ""
    input: str = "[]"
    kinds: tuple[str, ...] = tuple(KINDS)
    nodes: int = 3
    depth: Depth = Depth.CORE
    seconds: float = 10.0
    healing_seconds: float = 60.0
    cancels: bool = False
    resolve: str = ""
    invariants: tuple[str, ...] = ()
    fakes: tuple[str, ...] = ()
    real_steps: bool = False
    setup: str = ""
    state: str = ""
    worker_app: str = ""

    def check(self) -> None:
        """Reject invalid options before anything is simulated.

        Raises:
            ConfigurationError: the app or a check does not exist, or there are several workflows.
            UnknownWorkflowType: the app does not have the workflow.
            InvalidInput: the workflow does not accept the input; contains the path of the field.
        """
        # Drawing a scenario imports the user's functions, and installing the fakes validates them.
        with faked(self.app, self.draw(0).fakes, self._worker_app):
            pass
        self.app.get(self._type()).run.encode_json(self.input)

    @property
    def app(self) -> App:
        """The app. Its module is imported once per process."""
        return load_app(self.app_path, "MODULE:APP")

    @property
    def _worker_app(self) -> App | None:
        return load_app(self.worker_app, "--worker-app") if self.worker_app else None

    # -- scenarios --------------------------------------------------------------------------------

    def draw(self, seed: int) -> Scenario:
        """The scenario of a seed."""
        scenario = draw_scenario(
            self.app,
            seed,
            workflow=self._type(),
            arguments=self._arguments(),
            nodes=self.nodes,
            kinds=self.kinds,
            seconds=self.seconds,
            healing_seconds=self.healing_seconds,
            cancels=self.cancels,
            worker_app=self._worker_app,
        )
        return evolve(scenario, acts=self._answered(scenario.acts, seed), **self._test_code())

    def _answered(self, acts: tuple[Act, ...], seed: int) -> tuple[Act, ...]:
        """With ``--resolve``, add the acts that answer the runs' promises."""
        if not self.resolve:
            return acts
        value = json.loads(self.resolve, parse_float=parse_number)
        return draw_answers(Random(f"answers {seed}"), acts, value, self.seconds)

    def quiet(self, seed: int) -> Scenario:
        """A scenario with one run and no faults, for an exhaustive search."""
        definition = self.app.get(self._type())
        acts = draw_run(Random(f"quiet {seed}"), definition, self._arguments(), self.seconds)
        return Scenario(
            app=self.app,
            worker_app=self._worker_app,
            nodes=self.nodes,
            seed=seed,
            acts=self._answered(acts, seed),
            seconds=self.seconds,
            healing_seconds=self.healing_seconds,
            # Do not shuffle the order of tasks. None would shuffle it everywhere.
            deviations=frozenset(),
            **self._test_code(),
        )

    def _test_code(self) -> dict[str, Any]:
        """The fields of a scenario that refer to the user's test code."""
        return {
            "invariants": self._checks(),
            "fakes": tuple(map(self._fake, self.fakes)),
            "real_steps": self.real_steps,
            "setup": load_attribute(self.setup, "--setup") if self.setup else None,
            "state": load_attribute(self.state, "--state") if self.state else None,
        }

    def _fake(self, option: str) -> tuple[Function, Function]:
        real, equals, fake = option.partition("=")
        if not equals:
            raise ConfigurationError(
                f"--fake {option!r}: write MODULE:STEP=MODULE:FAKE, as in shop:charge=fakes:charge"
            )
        return load_attribute(real, "--fake"), load_attribute(fake, "--fake")

    def _type(self) -> str:
        """The workflow type. It must be given if the app has several."""
        if self.workflow:
            return self.workflow
        names = sorted({name for name, _ in self.app.registered} - {BACKUP_TYPE})
        if len(names) != 1:
            listed = ", ".join(names) or "none"
            raise ConfigurationError(f"name one with --workflow; the app has: {listed}")
        return names[0]

    def _arguments(self) -> tuple[Any, ...]:
        given = json.loads(self.input, parse_float=parse_number)
        return tuple(given) if isinstance(given, list) else (given,)

    def _checks(self) -> tuple[Invariant, ...]:
        checks = tuple(load_attribute(path, "--invariant") for path in self.invariants)
        for path, check in zip(self.invariants, checks, strict=True):
            try:
                check_invariants((check,), real_steps=self.real_steps)
            except ConfigurationError as error:
                raise ConfigurationError(f"--invariant {path!r}: {error}") from error
        return checks

    # -- runs -------------------------------------------------------------------------------------

    def run(self, scenario: Scenario) -> Outcome:
        """Simulate a scenario."""
        return simulate(scenario, self.depth, references=_references(self))

    def watch(self, scenario: Scenario, strike: Strike | None = None) -> Outcome:
        """Simulate a scenario and keep the complete trace."""
        return simulate(
            scenario, self.depth, keep=True, strike=strike, references=_references(self)
        )

    def strike(self, seed: int, strike: Strike) -> Outcome:
        """Simulate this seed's fault-free scenario with a single injected fault."""
        return simulate(self.quiet(seed), self.depth, strike=strike, references=_references(self))

    def script(
        self, scenario: Scenario, failure: Failure | None, strike: Strike | None = None
    ) -> str:
        """The scenario as Python code that repeats it."""
        return script_of(
            scenario,
            app=self.app_path,
            depth=self.depth,
            failure=failure,
            strike=strike,
            worker_app=self.worker_app,
        )

    @contextmanager
    def outcomes(self, seeds: Iterable[int], jobs: int) -> Iterator[Iterator[Outcome]]:
        """The outcomes of these seeds, in order, computed by ``jobs`` processes."""
        if jobs == 1:
            yield play(seeds, self.draw, self.run)
        else:
            with _map_in_processes(partial(_play_one, self), seeds, jobs) as outcomes:
                yield outcomes

    @contextmanager
    def struck(
        self, seed: int, strikes: Iterable[Strike], jobs: int
    ) -> Iterator[Iterator[Outcome]]:
        """Simulate the fault-free scenario once for each strike, and give the outcomes in order."""
        if jobs == 1:
            yield map(partial(self.strike, seed), strikes)
        else:
            with _map_in_processes(partial(_strike_one, self, seed), strikes, jobs) as outcomes:
                yield outcomes

    # -- the command line -------------------------------------------------------------------------

    def command(self, *more: str) -> str:
        """The command line that repeats these runs, with additional arguments."""
        words = ["python", "-m", "flowactor", "simulate", self.app_path]
        for name, field in fields_dict(SimulationPlan).items():
            value = getattr(self, name)
            if name == "app_path" or value == field.default:
                continue
            match name, value:
                case "kinds", _:
                    words += ["--faults", ",".join(value) or "none"]
                case "depth", Depth():
                    words += ["--depth", value.value]
                case "invariants", _:
                    words += [word for path in value for word in ("--invariant", path)]
                case "fakes", _:
                    words += [word for pair in value for word in ("--fake", pair)]
                case _, bool():
                    words.append(f"--{name.replace('_', '-')}")
                case _, float():
                    words += [f"--{name.replace('_', '-')}", repr(value)]
                case _:
                    words += [f"--{name.replace('_', '-')}", str(value)]
        return shlex.join([*words, *more])


@cache
def _references(_plan: SimulationPlan) -> References:
    """The runs without faults that this process has made for a plan."""
    return {}


def _play_one(plan: SimulationPlan, seed: int) -> Outcome:
    return next(play((seed,), plan.draw, plan.run))


def _strike_one(plan: SimulationPlan, seed: int, strike: Strike) -> Outcome:
    return plan.strike(seed, strike)


@contextmanager
def _map_in_processes(
    work: Callable[[T], Outcome], items: Iterable[T], jobs: int
) -> Iterator[Iterator[Outcome]]:
    """The results of ``work`` in order. Work that has not begun when the block ends is
    cancelled.
    """
    pool = ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn"))
    try:
        yield pool.map(work, items, chunksize=SEEDS_AT_ONCE)
    finally:
        pool.shutdown(cancel_futures=True)
