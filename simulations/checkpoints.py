"""A workload of steps with checkpoints, which are retried, interrupted, moved and forked."""

from random import Random
from typing import Final

import trio
from attrs import evolve

import flowactor as fa
from flowactor.levels import CHECKPOINT_POSITIONS, STEP_CHECKPOINTS
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, Depth, Fork, Scenario, Start
from flowactor.simulation.world import Effect, World, current_world
from flowactor.workflow import has_level
from simulations.child_runs import moves_near

PREFIX: Final = "research/"
QUESTIONS: Final = 8


async def ask(question: int) -> int:
    """Each execution costs money, and gives another answer."""
    call = (fa.step_info().workflow_id, question)
    return await current_world().ledger("questions").record(call, seconds=0.1)


@fa.step(retry=fa.RetryPolicy(initial_interval=0.05))
async def research(needs_fork: bool) -> list[int]:
    """Asks its questions in pairs. Its first attempt fails halfway, and with ``needs_fork`` it
    fails for good before the last pair, except in a fork.
    """
    info, answers = fa.step_info(), [0] * QUESTIONS

    async def learn(question: int) -> None:
        answers[question] = await fa.compute(f"side {question % 2}", ask, question)
        await (
            current_world()
            .ledger("answers")
            .record((info.workflow_id, question, answers[question]))
        )

    for question in range(0, QUESTIONS, 2):
        if (question, info.attempt) == (QUESTIONS // 2, 1):
            raise ConnectionError("the line is dead")
        is_last = question == QUESTIONS - 2
        if is_last and needs_fork and info.run_id == _first_run(current_world(), info.workflow_id):
            raise fa.NonRetryableError("the budget is used up")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(learn, question)
            nursery.start_soon(learn, question + 1)
    return answers


@fa.workflow
class Research:
    async def run(self, needs_fork: bool) -> list[int]:
        return await research(needs_fork) if has_level(STEP_CHECKPOINTS) else []


async def translate(page: int) -> int:
    await trio.sleep(0.1)
    return page


@fa.step(retry=fa.RetryPolicy(initial_interval=0.05))
async def read_pages() -> list[int]:
    """Resumes from its heartbeat, and fails once in the middle. Returns the pages for which it got
    the checkpoint of another page.
    """
    for page in range(fa.last_heartbeat(int) or 0, QUESTIONS):
        if await fa.compute("page", translate, page) != page:
            return [page]
        if (page, fa.step_info().attempt) == (QUESTIONS // 2, 1):
            raise ConnectionError("the line is dead")
        fa.heartbeat(page + 1)
    return []


@fa.workflow
class Reading:
    async def run(self) -> list[int]:
        if has_level(CHECKPOINT_POSITIONS) and (wrong := await read_pages()):
            raise ValueError(f"page {wrong[0]} got the checkpoint of another page")
        return []


WORKFLOWS: Final = (Research, Reading)


def _first_run(world: World, workflow_id: str) -> str:
    asked = world.ledger("questions").entries
    return next(effect.run_id for effect in asked if effect.value[0] == workflow_id)


def check_checkpoints(world: World) -> None:
    """A call whose result a body has received is never executed by a later attempt or a fork, and
    every attempt receives the same result.
    """

    def turn(effect: Effect) -> tuple[bool, int]:
        return effect.run_id != _first_run(world, effect.value[0]), effect.attempt

    first: dict[tuple[str, int], Effect] = {}
    for answer in world.ledger("answers").entries:
        name, question, value = answer.value
        if value != (earlier := first.setdefault((name, question), answer).value[2]):
            raise CheckFailed("checkpoints", f"{name} got {earlier} and {value} for {question}")
    for asked in world.ledger("questions").entries:
        known = first.get(asked.value)
        if known is not None and known.at_ns <= asked.at_ns and turn(known) < turn(asked):
            raise CheckFailed(
                "checkpoints",
                f"{asked.value[0]} asked question {asked.value[1]} again in attempt {asked.attempt}"
                f" of run {asked.run_id}, although attempt {known.attempt} had recorded the answer",
            )
    for name, outcome in world.results.items():
        is_expected = isinstance(outcome, list) or "the budget is used up" in repr(outcome)
        if name.startswith(PREFIX) and not is_expected:
            raise CheckFailed("checkpoints", f"{name} ended with {outcome!r}")


def with_checkpoints(scenario: Scenario, depth: Depth) -> Scenario:
    """Add a few runs, half of which fail and are forked. At node depth, slots move."""
    random = Random(f"researches {scenario.seed}")
    acts: list[Act] = []
    for number in range(random.randint(2, 4)):
        name, begins = f"{PREFIX}{number}", round(random.uniform(0, scenario.seconds / 2), 3)
        acts.append(Start(begins, "Research", name, (number % 2 == 0,)))
        if number % 2 == 0:
            acts.append(Fork(round(min(begins + 2, scenario.seconds), 3), name))
    acts.append(Start(round(scenario.seconds / 4, 3), "Reading", f"{PREFIX}reading"))
    moves = moves_near(random, acts, scenario.seconds) if depth is Depth.NODE else []
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_checkpoints),
        changes=(*scenario.changes, *moves),
    )
