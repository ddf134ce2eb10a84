"""Hypothesis state machines for simulations.

Usually each rule of a state machine does something and checks the result at once. Nothing can be
drawn inside a simulation. Here, rules therefore only add to a plan (what clients do, what fails,
and when), and the complete plan runs as one simulation. This has some consequences:

- A rule does not see its result. Keep a model of the expected result, and compare the world with it
  in ``check_world``.
- ``@invariant`` methods of Hypothesis see the plan, not the cluster.
- The plan fails as a whole. It shrinks to the fewest and simplest rules.
"""

import sys
from datetime import timedelta
from typing import Any, ClassVar, Final

from attrs import evolve
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from flowactor.errors import ConfigurationError
from flowactor.simulation.changes import Change, Join, check_changes
from flowactor.simulation.faults import Fault
from flowactor.simulation.scenario import Act, Depth, Scenario
from flowactor.simulation.world import World
from flowactor.testing.scenario_check import check
from flowactor.testing.strategies import playable
from flowactor.workflow import App

SEED_MAX: Final = 2**32 - 1
PASSING_MILLISECONDS_MAX: Final = 2000


class SimulatedMachine(RuleBasedStateMachine):
    """The base class for stateful tests with Hypothesis. Subclass it, add rules that call ``plan``,
    and run ``Derived.TestCase``.

    It has two built-in rules: one draws the seed, and the other advances time.

    Rules only build a plan, so they cannot see results, and neither can Hypothesis's own
    ``@invariant``. The complete plan is played as one simulation, and ``check_world`` then compares
    the outcome with your model.

    Attributes:
        app: the code under test. Every derived class must set it.
        nodes: the number of nodes.
        depth: how much of a node is simulated.
        healing_seconds: simulated time after the plan, within which everything must end.
    """

    app: ClassVar[App]
    nodes: ClassVar[int] = 3
    depth: ClassVar[Depth] = Depth.CORE
    healing_seconds: ClassVar[float | timedelta] = 60.0

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        """The virtual time in seconds that the plan has reached."""
        self._seed = 0
        self._acts: Final[list[Act]] = []
        self._faults: Final[list[Fault]] = []
        self._changes: Final[list[Change]] = []

    def check_world(self, world: World) -> None:
        """Check the world at the end of the run. Override it, and raise ``AssertionError`` if the
        world does not match the plan.
        """

    # -- for rules --------------------------------------------------------------------------------

    def plan(self, what: Act | Fault | Change) -> bool:
        """Add a client request, a fault or a membership change to the plan. Its times are relative
        to ``now``, so ``at=0`` means now.

        Returns:
            False if it contradicts the plan and was left out, such as a crash or a restart of a
            node that is already down.

        Raises:
            ConfigurationError: a change is invalid in itself, or names a machine that does not
                exist.
        """
        at = round(self.now + what.at, 6)
        until: float | None = getattr(what, "until", None)
        ends: dict[str, Any] = {} if until is None else {"until": round(self.now + until, 6)}
        moved: Act | Fault | Change = evolve(what, at=at, **ends)
        if isinstance(moved, Act):
            self._acts.append(moved)
            return True
        if isinstance(moved, Change):
            # Raise for a change that is invalid in itself. The joins say which machines exist.
            joins = [change for change in self._changes if isinstance(change, Join)]
            check_changes([*joins, moved], (), self.nodes)
            fits = self._is_possible(self._faults, [*self._changes, moved])
            if fits:
                self._changes.append(moved)
        else:
            fits = self._is_possible([*self._faults, moved], self._changes)
            if fits:
                self._faults.append(moved)
        return fits

    @property
    def machines(self) -> int:
        """The number of machines in the plan: the first ``nodes``, and those that join later."""
        return self.nodes + sum(isinstance(change, Join) for change in self._changes)

    def _is_possible(self, faults: list[Fault], changes: list[Change]) -> bool:
        try:
            check_changes(changes, faults, self.nodes)
        except ConfigurationError:
            return False
        # ``playable`` drops the faults that contradict others, or damage a majority of the disks.
        return len(playable(faults, self.nodes)) == len(faults)

    @initialize(seed=st.integers(0, SEED_MAX))
    def _choose_seed(self, seed: int) -> None:
        self._seed = seed

    @rule(milliseconds=st.integers(1, PASSING_MILLISECONDS_MAX))
    def let_time_pass(self, milliseconds: int) -> None:
        """Advance the time of everything that is planned later."""
        self.now = round(self.now + milliseconds / 1000, 3)

    # -- the run ----------------------------------------------------------------------------------

    def scenario(self) -> Scenario:
        """Return the current plan as a scenario.

        Raises:
            ConfigurationError: the plan is invalid, or the class has no app.
        """
        if not hasattr(self, "app"):
            raise ConfigurationError(f"{type(self).__name__} has no app: app = App([...])")
        happens = (*self._acts, *self._faults, *self._changes)
        latest = max((getattr(one, "until", None) or one.at for one in happens), default=0.0)
        return Scenario(
            app=self.app,
            nodes=self.nodes,
            seed=self._seed,
            acts=tuple(sorted(self._acts, key=lambda act: act.at)),
            faults=tuple(sorted(self._faults, key=lambda fault: fault.at)),
            changes=tuple(sorted(self._changes, key=lambda change: change.at)),
            seconds=max(self.now, latest) + 1.0,
            healing_seconds=self.healing_seconds,
            invariants=(lambda world: self.check_world(world),),  # noqa: PLW0108  # binds late
        )

    def teardown(self) -> None:
        """Run the plan, unless a rule has failed.

        Raises:
            ScenarioFailed: a check failed.
        """
        # Hypothesis calls this from a ``finally`` block, so a rule's error is still active.
        is_failing = sys.exc_info()[0] is not None
        if not is_failing and (self._acts or self._changes):
            check(self.scenario(), self.depth)
