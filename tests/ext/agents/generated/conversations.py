"""Derives a conversation and its disturbances from a seed, and keeps a ledger of what happens."""

import json
import os
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from types import SimpleNamespace

HARMLESS_DEPLOYS = ["prompt", "streaming", "other toolset"]
DEPLOYS = [
    *HARMLESS_DEPLOYS,
    *("renamed tool", "renamed agent", "required parameter", "optional parameter", "approval"),
]
HOSTS = ["workflow", "workflow", "chat", "chat", "step", "graph", "graph", "loop", "loop"]
TOOLS = ["plain", "plain", "async", "async", "sequential", "nested", "delegating", "mcp"]
EDITS = {"skip": ["new", "keep"], "swap": ["keep"], "timestamp": [None], "note": ["new", "keep"]}
"""What differs when a loop over customers is retried, and the ``keys`` that are right for it.

The fix skips the failed customer, or serves the next one first. Or the step is given the time, or a
note that ``may_change``.
"""
ATTEMPTS = 5
TIMEOUT_SECONDS = 15
HANG_SECONDS = {"kill": 5, "restart": 5, "timeout": 600, "stop": 600}


@dataclass
class Call:
    """A call that the model intends to make. Two calls may have the same tool and amount.

    Attributes:
        raises: how many of its executions raise after they have had their effect.
        hangs: its first execution lasts until a ``kill``, a ``timeout``, a ``stop``, or the
            ``restart`` of the MCP server.
        has_typo: the model's first try has invalid arguments.
    """

    number: int
    turn: int
    tool: str
    cents: int
    seconds: float
    raises: int = 0
    hangs: str = ""
    has_typo: bool = False


class Conversation:
    """Every process derives the same conversation from the seed.

    Attributes:
        host: ``workflow``, ``chat``, ``step`` (the user's own), ``graph`` (a node of LangGraph), or
            ``loop``, which has a step for each turn. Its turns are customers who get equal calls.
        edit: one of ``EDITS`` in a loop, where the model rejects the customer ``failed_turn``.
        uses_context: the step of a loop learns its customer only from ``fa.context``.
        keys: the option with which the run is retried.
        depth: in how many subgraphs a graph has its agent. Its approvals are interrupts.
        has_retry_policy: the outermost of these subgraphs has LangGraph's ``retry_policy``.
        errors: the status with which the model fails once, by the number of finished calls.
        outage: after how many calls the model is down until the deploy, and with which status.
    """

    def __init__(self, seed: int, folder: Path) -> None:
        dice = Random(seed)
        self.seed, self.name, self._ledger = seed, f"agent{seed}", folder / f"{seed}.jsonl"
        self.host = dice.choice(HOSTS)
        self.on_worker, self.streams = dice.random() < 0.4, dice.random() < 0.25
        self.turns = dice.randint(1, 3) if self.host in ("chat", "step") else 1
        self.has_approvals = self.host not in ("step", "loop")
        self.depth, self.has_retry_policy = dice.randint(0, 2), dice.random() < 0.5
        self.calls: list[Call] = []
        for turn in range(self.turns):
            for _ in range(dice.randint(2, 6 - self.turns)):
                self.calls.append(self._draw_call(dice, turn))
        if self.host == "loop":
            self._add_customers(dice)
        self._draw_disturbances(dice)
        self.edit, self.keys = "", "keep" if seed % 2 else "new"
        if self.host == "loop":
            self._draw_edit(dice)

    def _add_customers(self, dice: Random) -> None:
        self.turns, self.uses_context = dice.randint(2, 4), dice.random() < 0.5
        wanted, self.calls = self.calls[:2], []
        for turn in range(self.turns):
            for call in wanted:
                self.calls.append(replace(call, number=len(self.calls), turn=turn))

    def _draw_edit(self, dice: Random) -> None:
        self.edit = dice.choice(list(EDITS))
        self.keys = dice.choice(EDITS[self.edit])
        last_call = dice.choice([call for call in self.calls if call.turn < self.turns - 1])
        self.failed_turn, self.outage = last_call.turn, (last_call.number + 1, 400)
        self.kinds.discard("restore")  # the restored run would have the edited code from the start
        if self.deploy not in HARMLESS_DEPLOYS:  # the model is asked again, as after a restore
            self.deploy = ""

    def turns_in(self, phase: str) -> list[int]:
        """The turns in the order in which the code of this phase has them."""
        turns = list(range(self.turns))
        if phase != "first" and self.edit in ("skip", "swap"):
            turns.remove(self.failed_turn)
            if self.edit == "swap":
                turns.insert(self.failed_turn + 1, self.failed_turn)
        return turns

    def _draw_call(self, dice: Random, turn: int) -> Call:
        number = len(self.calls)
        tool, cents = dice.choice(TOOLS + ["approved"] * 2 * self.has_approvals), 100 + number
        if self.calls and dice.random() < 0.2:
            twin = dice.choice(self.calls)
            tool, cents = twin.tool, twin.cents
        return Call(number, turn, tool, cents, dice.choice([0, 0.05, 0.3]))

    def _draw_disturbances(self, dice: Random) -> None:
        kinds = ["raise", "model", "deploy", "restore"] * 2 + ["kill", "timeout", "stop"]
        if self.host != "chat":  # an operator cannot retry a turn
            kinds += ["raise often", "bad prompt"]
        self.kinds = set(dice.sample(kinds, dice.randint(1, 4)))
        if self.kinds & {"raise", "raise often"}:
            dice.choice(self.calls).raises = ATTEMPTS if "raise often" in self.kinds else 1
        if hangs := sorted(self.kinds & {"kill", "timeout", "stop"}):
            self.kinds -= set(hangs[1:])
            dice.choice(self.calls).hangs = hangs[0]
        on_server = [call for call in self.calls if call.tool == "mcp"]
        if on_server and not hangs and dice.random() < 0.5:
            self.kinds.add("restart")
            dice.choice(on_server).hangs = "restart"
        typo = dice.choice(self.calls)
        is_single = sum(call.cents == typo.cents for call in self.calls) == 1
        typo.has_typo = is_single and typo.tool != "mcp" and dice.random() < 0.2
        statuses = [429, 500] if self.host == "chat" else [429, 500, 400]
        self.errors = {}
        if "model" in self.kinds:
            self.errors[dice.randint(0, len(self.calls))] = dice.choice(statuses)
        self.deploy, self.outage = "", (0, 0)
        self.changed_tool = dice.choice(self.calls).tool
        if "deploy" in self.kinds:
            may_ask = self.host in ("workflow", "chat")
            self.deploy = dice.choice([x for x in DEPLOYS if may_ask or x != "approval"])
            self.outage = dice.randint(1, len(self.calls)), dice.choice(statuses[::2])
        if self.deploy not in ("", *HARMLESS_DEPLOYS):  # a restore would make other calls
            self.kinds.discard("restore")

    def next_calls(self, turn: int, done: set[int], phase: str) -> list[Call]:
        """The calls of the model's next answer. After a restore, it groups them differently."""
        left = [call for call in self.calls if call.turn == turn and call.number not in done]
        dice = Random(f"{self.seed} {len(done)} {phase == 'restore'}")
        return left[: dice.choice([1, 2, 2, 3])]

    def pay(self, number: int, key: str, attempt: str, phase: str) -> float:
        """The bank has received a call. Return how long its answer takes."""
        call = self.calls[number]
        is_first = phase == "first" and not self.events(kind="effect", call=number)
        hangs = call.hangs if is_first else ""
        self.write("effect", phase=phase, call=number, attempt=attempt, key=key, hangs=hangs)
        return HANG_SECONDS.get(hangs, call.seconds)

    def write(self, kind: str, **details: object) -> None:
        """Append an event to the ledger, which survives ``kill -9``."""
        with self._ledger.open("a") as ledger:
            ledger.write(json.dumps({"kind": kind, "pid": os.getpid(), **details}) + "\n")

    def events(self, **wanted: object) -> list[SimpleNamespace]:
        """The events in the ledger that have these details."""
        lines = self._ledger.read_text().split("\n")[:-1] if self._ledger.exists() else []
        return [SimpleNamespace(**x) for x in map(json.loads, lines) if wanted.items() <= x.items()]
