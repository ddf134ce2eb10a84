"""Generates programs, and edits them while their runs are open on a real node.

    python -m tests.workflow.generated.edited_programs FIRST_SEED COUNT

After the deploy, each run must have the same state or be parked, and ``check_deployment`` must have
predicted which. Harmless edits must park nothing. The state reaches no step, and the code catches
every error, so comparing commands cannot notice a difference.

``edited_calls`` also edits calls and timers. If that parks a run, the suggested lines are copied
into its program. After a second deploy, the run must continue with the same state.
"""

import enum
import logging
import random
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from types import ModuleType
from typing import Any

import trio

import flowactor as fa
from flowactor.testing import check_deployment, replay_histories
from tests.workflow.generated.edited_calls import Calls

VALUES = {
    "int": ["1", "20"],
    "bool": ["True", "False"],
    "str": ["'EUR'", "'USD'"],
    "float": ["0.5", "2"],
    "Decimal": ["Decimal('1.5')", "Decimal(7)"],
    "list[int]": ["[1]", "[]"],
    "Color": ["Color.RED", "Color.BLUE"],
    "Price": ["Price(amount=5)", "Price(amount=6)"],
}
KINDS = {
    "dataclass": (
        "@dataclass\nclass Price:",
        "def __post_init__(self): self.amount *= 100",
    ),
    "attrs": (
        "@attrs.define\nclass Price:",
        "def __attrs_post_init__(self): self.amount *= 100",
    ),
    "model": (
        "class Price(pydantic.BaseModel):",
        "in_cents = pydantic.field_validator('amount')(lambda euros: euros * 100)",
    ),
}
PROGRAM = """
import attrs, enum, pydantic, flowactor as fa
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

{price}
Color = enum.Enum("Color", {p.colors}, module=__name__)
class {p.error}(fa.NonRetryableError): pass

@fa.step(name="quote{p.seed}")
def quote() -> {p.results[0].hint}: return {p.results[0].argument}
@fa.workflow(name="child{p.seed}")
async def child() -> {p.results[1].hint}: return {p.results[1].argument}
@fa.step(name="charge{p.seed}")
def charge() -> None: raise {p.error}("no")
{calls}
@fa.workflow(name="Flow{p.seed}")
class Flow(Mailbox):
    def __init__(self): self.seen, self.is_ready, self.may_end = [], False, False
{run}
        for call in (quote, lambda: fa.execute_child(child), charge):
            try:
                self.seen.append(meaning(await call()))
            except Exception as error:
                self.seen.append(isinstance(error, {p.error}))
        await make_calls(self.seen)
        try:
            await fa.get_handle(fa.workflow_info().workflow_id).signal("stray", "text")
        except (fa.NotFound, fa.InvalidInput):
            self.seen.append("refused")
        self.is_ready = True
        await fa.wait_condition(lambda: self.may_end)
        return self.seen
{handlers}
    @fa.update
    async def ready(self) -> None: await fa.wait_condition(lambda: self.is_ready)
    @fa.query
    def state(self): return self.seen
    @fa.signal
    def end(self) -> None: self.may_end = True
"""


def meaning(value: Any) -> Any:
    """What must survive an edit. A number may become an equal number of another type."""
    if isinstance(value, enum.Enum):
        return f"member {value.name}"
    if hasattr(value, "amount"):
        return f"price {value.amount}"
    return f"{float(value):g}" if type(value) in (int, float, Decimal) else str(value)


@dataclass
class Parameter:
    name: str
    hint: str
    argument: str = ""
    default: str = ""
    is_used: bool = True


@dataclass
class Method:
    name: str
    decorator: str
    parameters: list[Parameter]
    renamed: dict[str, str] = field(default_factory=dict)

    def source(self) -> str:
        ordered = sorted(self.parameters, key=lambda each: bool(each.default))
        listed = "".join(
            f", {x.name}: {x.hint}" + f" = {x.default}" * bool(x.default) for x in ordered
        )
        used = ", ".join(sorted(f"meaning({x.name})" for x in self.parameters if x.is_used))
        return (
            f"    {self.decorator}\n    @fa.changed(renamed={self.renamed})\n"
            f"    async def {self.name}(self{listed}):\n"
            f"        self.seen.append([{self.name!r}, {used}])\n"
        )


class Program:
    """One version of a program. Each edit returns True if the manual calls it harmless."""

    def __init__(self, seed: int) -> None:
        self.seed, self.rng = seed, random.Random(seed)
        self.kind, self.converts = self.rng.choice([*KINDS]), self.rng.random() < 0.7
        self.colors, self.error, self.more_fields = ["RED", "BLUE"], "Declined", ""
        self.results = [self.parameter("") for _ in range(2)]
        self.run = self.method("run", "")
        self.handlers = [self.method("add", "@fa.signal"), self.method("put", "@fa.update")]
        self.stray_hint = self.rng.choice(["", "int"])
        self.edits: list[str] = []
        self.calls = Calls(seed)
        self.is_harmless = self.is_fixable = True

    def parameter(self, name: str) -> Parameter:
        hint = self.rng.choice([*VALUES])
        return Parameter(name, hint, self.rng.choice(VALUES[hint]))

    def retyped(self, old: Parameter) -> Parameter:
        """A number and the member with that value are meant to replace each other, so such a pair
        has no single ``meaning``.
        """
        new = self.parameter("")
        return old if {old.hint, new.hint} in ({"Color", "int"}, {"Color", "float"}) else new

    def method(self, name: str, decorator: str) -> Method:
        parameters = [self.parameter(f"p{number}") for number in range(self.rng.randint(1, 3))]
        given = self.rng.randint(0, len(parameters))
        for each in parameters[self.rng.randint(0, given) :]:
            each.default = self.rng.choice(VALUES[each.hint])
        for each in parameters[given:]:
            each.argument = ""
        return Method(name, decorator, parameters)

    def source(self) -> str:
        head, conversion = KINDS[self.kind]
        price = "\n    ".join(
            [head, "amount: int = 0", self.more_fields, conversion * self.converts]
        )
        stray = [Method("stray", "@fa.signal", [Parameter("text", self.stray_hint)])]
        handlers = "".join(each.source() for each in self.handlers + stray * bool(self.stray_hint))
        return PROGRAM.format(
            p=self, price=price, run=self.run.source(), handlers=handlers, calls=self.calls.source()
        )

    def load(self) -> Any:
        name = f"edited_program_{self.seed}"
        module = sys.modules[name] = ModuleType(name)
        vars(module)["meaning"] = meaning
        exec(self.source(), vars(module))
        return module

    def edit(self) -> None:
        names = [name for name in vars(Program) if name.startswith("_edit_")]
        self.edits = sorted(self.rng.sample(names, self.rng.randint(0, 3)), key=names.index)
        for name in self.edits:
            self.is_harmless &= getattr(self, name)(self.rng.choice([self.run, *self.handlers]))
        effects = self.calls.edit() if not self.edits or self.rng.random() < 0.5 else set()
        self.is_fixable = self.is_harmless and "breaking" not in effects
        self.is_harmless &= effects <= {"harmless"}

    def _edit_defaults(self, method: Method) -> bool:
        for each in method.parameters:
            each.default = next(value for value in VALUES[each.hint] if value != each.default)
        return True

    def _edit_required(self, method: Method) -> bool:
        parameter = self.rng.choice(method.parameters)
        parameter.default = ""
        return bool(parameter.argument)

    def _edit_parameter_type(self, method: Method) -> bool:
        parameter = self.rng.choice(method.parameters)
        other = self.retyped(parameter)
        parameter.hint, parameter.default = other.hint, parameter.default and other.argument
        return False

    def _edit_result_type(self, _: Method) -> bool:
        index = self.rng.randrange(2)
        self.results[index] = self.retyped(self.results[index])
        return False

    def _edit_wider_hint(self, method: Method) -> bool:
        changed = self.rng.choice(method.parameters + self.results)
        changed.hint = self.rng.choice(["Any", f"{changed.hint} | None"])
        return True

    def _edit_parameter_name(self, method: Method) -> bool:
        parameter = self.rng.choice(method.parameters)
        if is_declared := self.rng.random() < 0.5:
            method.renamed[parameter.name] = f"{parameter.name}_new"
        parameter.name += "_new"
        return is_declared or len(self.edits) == 1

    def _edit_parameter_order(self, method: Method) -> bool:
        self.rng.shuffle(method.parameters)
        return True

    def _edit_new_parameter(self, method: Method) -> bool:
        new = Parameter("note", "bytes", default=self.rng.choice(["", "b''"]), is_used=False)
        method.parameters.insert(self.rng.randint(0, len(method.parameters)), new)
        return bool(new.default)

    def _edit_removed_handler(self, _: Method) -> bool:
        self.handlers.pop(self.rng.randrange(2))
        return False

    def _edit_handler_for_the_refused_signal(self, _: Method) -> bool:
        self.stray_hint = "str"
        return True

    def _edit_class_kind(self, _: Method) -> bool:
        self.kind = self.rng.choice([kind for kind in KINDS if kind != self.kind])
        return True

    def _edit_new_field(self, _: Method) -> bool:
        self.more_fields = "tax: int = 19"
        return True

    def _edit_members(self, _: Method) -> bool:
        self.colors = self.rng.sample([*self.colors, "GREEN"], 3)
        return True

    def _edit_error_name(self, _: Method) -> bool:
        self.error = "Refused"
        return False


def arguments_of(method: Method, module: Any) -> list[Any]:
    return [eval(x.argument, vars(module)) for x in method.parameters if x.argument]


def app_of(modules: list[Any]) -> fa.App:
    return fa.App(
        [each for module in modules for each in (module.Flow, module.child, module.letter)]
    )


async def begin(client: fa.Client, program: Program, module: Any) -> tuple[fa.Call, Any]:
    """Start a run and send its messages. Returns the start, and the state of the run."""
    call = fa.call(module.Flow.run, *arguments_of(program.run, module))
    run = await client.start(call, id=str(program.seed))
    await run.update("ready")
    signal, update = program.handlers
    await run.signal(module.Flow.add, *arguments_of(signal, module))
    await run.update(module.Flow.put, *arguments_of(update, module))
    return call, await run.query("state")


async def finish(client: fa.Client, program: Program, call: fa.Call, state: Any) -> str:
    """Let a run end with the new code. Returns the reason if it is parked instead."""
    run = client.get_handle(str(program.seed))
    await run.signal("end")
    with trio.fail_after(60):
        while (view := await run.describe()).status is fa.RunStatus.RUNNING:
            continue
    if view.status is fa.RunStatus.PARKED:
        assert not program.is_harmless, f"a harmless edit has parked the run: {view.reason}"
        return view.reason
    assert (result := await run.result()) == state, f"the state was {state}, and is {result}"
    if program.is_harmless:
        assert (await client.start(call, id=run.id)).run_id == view.run_id, "a repeated start"
    return ""


async def follow_advice(client: fa.Client, program: Program, reason: str) -> ModuleType | None:
    """Apply suggestions until a parked run replays, and return the fixed code if there is any."""
    history = await client.get_handle(str(program.seed)).export()
    for _ in range(10):
        if not program.calls.follow(reason):
            break
        module = program.load()
        reason = replay_histories(app_of([module]), [history], strict=False).results[0].problem
        if not reason:
            return module
    assert not program.is_fixable, f"the advice does not free the run: {reason}"
    return None


@contextmanager
def explaining(program: Program) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        error.add_note(f"seed {program.seed}, after {program.edits}:{program.source()}")
        raise


async def deploy(seeds: range, folder: Path) -> Counter[str]:
    """Deploy the edits of these seeds together. Returns how many runs had each outcome."""
    programs, outcomes = list(map(Program, seeds)), Counter[str]()
    config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True)
    modules = [program.load() for program in programs]
    async with fa.Node(app_of(modules), config) as node:
        begun = [await begin(node.client, *each) for each in zip(programs, modules, strict=True)]
        for program in programs:
            program.edit()
        app = app_of([program.load() for program in programs])
        predicted = {each.name for each in (await check_deployment(app, node.client)).would_park}
    fixed = []
    async with fa.Node(app, config) as node:
        for program, (call, state) in zip(programs, begun, strict=True):
            with explaining(program):
                reason = await finish(node.client, program, call, state)
                assert bool(reason) == (str(program.seed) in predicted), f"not predicted: {reason}"
                if reason and (module := await follow_advice(node.client, program, reason)):
                    fixed.append((program, module, state))
                    continue
            outcomes["parked" if reason else "harmless" if program.is_harmless else "same"] += 1
    async with fa.Node(app_of([module for _, module, _ in fixed]), config) as node:
        for program, _, state in fixed:
            with explaining(program), trio.fail_after(60):
                result = await node.client.get_handle(str(program.seed)).result()
                assert result == state, f"the state was {state}, and after the advice {result}"
            outcomes["freed"] += 1
    for module in modules:
        del sys.modules[module.__name__]
    return outcomes


if __name__ == "__main__":
    logging.disable(logging.ERROR)
    first, count = map(int, sys.argv[1:])
    total = Counter[str]()
    for start in range(first, first + count, 50):
        with tempfile.TemporaryDirectory() as directory:
            total += trio.run(deploy, range(start, min(start + 50, first + count)), Path(directory))
    sys.stdout.write(f"{count} seeds: {dict(total)}\n")
