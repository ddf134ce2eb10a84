"""The calls and timers of ``edited_programs``, their edits, and an author who follows advice."""

import random
import re

HEADS = ("@dataclass\nclass {}:", "@attrs.define\nclass {}:", "class {}(pydantic.BaseModel):")
CALLS = {
    "step": "seen.append(await mail({}))",
    "workflow": "seen.append(await fa.execute_child(letter, {}))",
    "signal": "await own.signal(Flow.post, {})",
    "update": "seen.append(await own.update(Flow.ask, {}))",
}
WAITS = (
    "with fa.move_on_after({span}, {was}) as scope: seen.append(str(scope.deadline))",
    "with fa.fail_after(timedelta(seconds={span}), {was}) as x: seen.append(str(x.deadline))",
    "with fa.fail_at(fa.now() + timedelta(seconds={span}), {was}) as x: seen += [str(x.deadline)]",
    "seen.append(await fa.wait_condition(lambda: True, {span}, {was}))",
    "await fa.sleep({span} / 1e9, {was})",
)
SOURCE = """
{address_head}
    city: str
    {in_address}
{line_head}
    address: Address
    {in_line}
    {c.new_field}
{c.alias}

@fa.step(name="load{seed}")
async def load() -> {c.line}: return {c.line}(address=Address(city="Paris"), country="FR")
@fa.step
async def audit() -> None: pass
@fa.step
async def screen() -> None: pass
@fa.step(name="mail{seed}", {declared[step]})
async def mail({parameters}) -> str: return text
@fa.workflow(name="letter{seed}", {declared[workflow]})
async def letter({parameters}) -> str: return text

class Mailbox:
    @fa.signal({declared[signal]})
    def post(self, {parameters}) -> None: self.seen.append(text)
    @fa.update({declared[update]})
    def ask(self, {parameters}) -> str: return text

async def make_calls(seen):
    own = fa.get_handle(fa.workflow_info().workflow_id)
    if {c.audits}: await audit()
    seen.append((await load()).{country})
    if {c.screens}: await screen()
    line = {c.line}(address=Address(city="Rome"), {c.field_argument})
    {call}
    {wait}
"""


class Calls:
    """Each edit returns "harmless", "fixable" if advice must free the run, or "breaking"."""

    def __init__(self, seed: int) -> None:
        self.seed, self.rng = seed, random.Random(f"calls {seed}")
        self.head, self.wait = self.rng.choice(HEADS), self.rng.choice(WAITS)
        self.receiver = self.rng.choice([*CALLS])
        self.lines_hint, self.lines = self.rng.choice(
            [("{} | None", "line"), ("list[{}]", "[line, line]"), ("dict[int, {}]", "{1: line}")]
        )
        self.text, self.span = "Dear Ann. " * self.rng.choice([1, 30]), 259_200
        self.line, self.has_moved = "Line", False
        self.audits, self.screens = "True", "False"
        self.new_field = self.field_argument = self.new_parameter = self.new_argument = ""
        self.may_change = self.was = self.alias = ""

    def source(self) -> str:
        hint = self.lines_hint.format(self.line)
        country = "country: str = 'US'"
        return SOURCE.format(
            c=self,
            seed=self.seed,
            address_head=self.head.format("Address"),
            line_head=self.head.format(self.line),
            in_address=country if self.has_moved else "",
            in_line="" if self.has_moved else country,
            country="address.country" if self.has_moved else "country",
            declared=dict.fromkeys(CALLS, "") | {self.receiver: self.may_change},
            parameters=f"text: str, lines: {hint}, {self.new_parameter}",
            call=CALLS[self.receiver].format(f"{self.text!r}, {self.lines}, {self.new_argument}"),
            wait=self.wait.format(span=self.span, was=self.was),
        )

    def edit(self) -> set[str]:
        names = [name for name in vars(Calls) if name.startswith("_edit_")]
        return {getattr(self, name)() for name in self.rng.sample(names, self.rng.randint(1, 3))}

    def follow(self, advice: str) -> bool:
        """Copy the suggested line into the program. Returns False if none fits the edits."""
        before = self.source()
        if found := re.search(rf"`@fa\.{self.receiver}\((may_change=.*?)\)`", advice):
            self.may_change = found[1]
        elif found := re.search(r"`(was=.*?)`", advice):
            self.was = found[1]
        elif found := re.search(r"`(Line = )NewName`", advice):
            self.alias = found[1] + self.line
        elif found := re.search(r"removed the step audit, keep it behind `if (.*?):`", advice):
            self.audits = found[1]
        elif found := re.search(r"added the step screen, put it behind `if (.*?):`", advice):
            self.screens = found[1]
        return self.source() != before

    def _new_value(self) -> tuple[str, str, str]:
        """A hint with its default, the value that the code passes, and the effect of that."""
        hint, default, other = self.rng.choice(
            [("bool", "False", "True"), ("float", "0", "0.5"), ("str | None", "None", "'tea'")]
        )
        value, effect = self.rng.choice([(default, "harmless"), (other, "fixable")])
        return f"{hint} = {default}", value, effect

    def _edit_new_field(self) -> str:
        declared, value, effect = self._new_value()
        self.new_field, self.field_argument = f"label: {declared}", f"label={value}"
        return effect

    def _edit_new_parameter(self) -> str:
        declared, self.new_argument, effect = self._new_value()
        self.new_parameter = f"style: {declared}"
        return effect

    def _edit_text(self) -> str:
        self.text += "The team"
        if self.rng.random() < 0.5:
            self.may_change = "may_change=['text']"
        return "harmless" if self.may_change else "fixable"

    def _edit_duration(self) -> str:
        self.span = self.rng.choice([3600.5, 604_800])
        return "fixable"

    def _edit_added_call(self) -> str:
        self.screens = "True"
        return "fixable"

    def _edit_removed_call(self) -> str:
        self.audits = "False"
        return "fixable"

    def _edit_class_name(self) -> str:
        self.line = "Row"
        return "fixable"

    def _edit_moved_field(self) -> str:
        self.has_moved = True
        return "breaking"
