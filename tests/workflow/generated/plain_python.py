"""Generates ordinary Python, runs it inside and outside a workflow, and compares.

    python -m tests.workflow.generated.plain_python FIRST_SEED COUNT

CPython iterates over a set of the numbers 0 to 7 in ascending order, so plain Python with these
numbers gives the expected result. The workflow gets numbers whose hashes have the opposite order.
"""

import importlib.util
import random
import re
import sys
import tempfile
import textwrap
from pathlib import Path
from types import ModuleType

import flowactor as fa
from flowactor.machine.events import UpdateReceived
from tests.workflow.driver import Driver

SMALL = list(range(8))
SCRAMBLED = [70_015 + 127 * number for number in SMALL]

PROGRAM = """
import collections, functools, itertools
import flowactor as fa

Pair = collections.namedtuple("Pair", "left right", defaults=[0, 0])
class Tags(set): pass
class Backwards(set):
    def __iter__(self): return iter(sorted(set.__iter__(self), reverse=True))
    def pop(self): return "own pop"
class chain:
    def __init__(self, given): self.given = given
class Box:
    def __init__(self): self.items, self.reads = [], 0
    def filter(self, given): return given
    join = extend = map = __iadd__ = __mod__ = filter
    @property
    def counted(self):
        self.reads += 1
        return self
    @staticmethod
    @functools.cache
    def named(name): return Box()

GOLD, MISSING, DEFAULTS, TIERS = Box(), object(), {{"size": 1}}, {{"top": [Box()]}}

def compute(n):
    a, b, box, out = {first}, {second}, Box(), [{number}]
{body}
    return repr([out, sorted(a), sorted(b), box.items, box.reads])

@fa.step
async def echo(value): return value

@fa.workflow
class Flow:
    OWN = Box()
    async def run(self, numbers):
        self.numbers = (await echo(Pair(numbers, 1))).left
        self.state = {holder}
        await echo(self.look())
        await fa.sleep_forever()
    @fa.query
    def look(self): return f"{{{held} is {constant}}} {{compute(self.numbers)}}"
    @fa.update
    def confirm(self, seen): pass
    @confirm.validator
    def validate(self, seen): assert self.look() == seen
"""

GRAMMAR = {
    "N": [f"n[{number}]" for number in SMALL],
    "NAME": ["a", "b"],
    "SET": [
        *["<NAME>"] * 5,
        "{<N>, <N>, <N>}",
        "set()",
        "(<SET> | <SET>)",
        "(<SET> - <SET>)",
        "frozenset(<SET>)",
        "Tags(<SET>)",
        "{x for x in <SET> if x != <N>}",
    ],
    "ITEMS": [*["<SET>"] * 4, "<LIST>", "Backwards(<NAME>)"],
    "LIST": [
        "list(<ITEMS>)",
        "[*<ITEMS>, <N>]",
        "[x for x in <ITEMS>]",
        "sorted(<ITEMS>, key=lambda x: x > <N>)",
        "list(itertools.chain(<ITEMS>, *[[<N>]], <ITEMS>, *[], <ITEMS>))",
        "list(itertools.islice(<ITEMS>, 2))",
        "list(collections.deque(<ITEMS>, 2))",
        "list(dict.fromkeys(<ITEMS>))",
        "list(collections.OrderedDict.fromkeys(<ITEMS>))",
        "list((lambda: (yield from <ITEMS>))())",
        "functools.reduce(lambda seen, x: [x, *seen], <ITEMS>, [])",
        "[x for x, *_ in [<SET>, <ITEMS>]]",
        "[x for _, (x, *_) in enumerate([<ITEMS>])]",
    ],
    "NESTED": [
        *["<ITEMS>"] * 3,
        "[<NESTED>, <N>]",
        "(<NESTED>,)",
        "dict(key=<NESTED>)",
        "collections.defaultdict(set, key=<NESTED>)",
    ],
    "METHOD": ["filter", "join", "extend", "map"],
    "BOX": ["box", "box.counted", "[box][0]", "Box()"],
    "VALUE": [
        *["<LIST>"] * 4,
        "f'{ <NESTED> }'",
        "f'{ <SET> :>9}'",
        "'%s' % (<NESTED>,)",
        "'%r' % <SET>",
        "str(<NESTED>)",
        "','.join(map(str, <ITEMS>))",
        "list(zip(<ITEMS>, <ITEMS>))",
        "next(iter(<ITEMS>))",
        "max(<ITEMS>, key=lambda x: x > <N>)",
        "max(a, b, key=len) is a",
        "<BOX>.<METHOD>(a) is a",
        "<BOX> % a is a",
        "chain(a).given is a",
        "Backwards(a).pop()",
    ],
    "STATEMENT": [
        *["out.append(<VALUE>)"] * 8,
        "<NAME>.add(<N>)",
        "<NAME>.discard(<N>)",
        "<BOX>.<METHOD>(<NAME>).add(<N>)",
        "<BOX>.items.extend(<ITEMS>)",
        "<BOX>.items += <ITEMS>",
        "out += <ITEMS>",
        "out[len(box.counted.items):] += <ITEMS>",
        "box.reads += <SET>",
        "c = [Box()]; c[0] += a; out.append(c[0] is a)",
        "c = Box(); c += a; out.append(c is a)",
        "first, *rest = c = a; out.append((first, rest, c is a))",
        "(first, second), _ = <ITEMS>, 1; out.append((first, second))",
        "for item in <ITEMS>: out.append(item)",
        "for item in <NAME>: <NAME>.discard(item)",
        "c = set(<SET>); out.append([c.pop() for _ in range(2)])",
        "c = {1, 2, 3}; c.pop(); c.remove(2); c.add(2.0); out.append(sorted([c.pop(), c.pop()]))",
    ],
}
CONSTANTS = ["GOLD", "MISSING", "DEFAULTS", "TIERS['top'][0]", "Flow.OWN", "Box.named(1)", "self"]
HOLDERS = [("{}", ""), ("[{}]", "[0]"), ("dict(a=({},))", "['a'][0]"), ("chain({})", ".given")]


def expanded(rng: random.Random, text: str) -> str:
    return re.sub("<([A-Z]+)>", lambda x: expanded(rng, rng.choice(GRAMMAR[x[1]])), text)


def source_of(seed: int, number: int) -> str:
    rng = random.Random(seed)
    guarded = "try:\n    <STATEMENT>\nexcept Exception as error:\n    out.append(repr(error))\n"
    constant, (holder, path) = rng.choice(CONSTANTS), rng.choice(HOLDERS)
    return PROGRAM.format(
        first=expanded(rng, "{<N>, <N>, <N>, <N>}"),
        second=expanded(rng, "{<N>, <N>}"),
        number=number,
        body=textwrap.indent(expanded(rng, guarded * 10), "    "),
        constant=constant,
        holder=holder.format(constant),
        held=f"self.state{path}",
    )


def load(module: ModuleType, file: Path, source: str) -> None:
    """Write the file and execute it, as an import or a reload does."""
    file.write_text(source)
    module.__file__ = str(file)
    module.__spec__ = importlib.util.spec_from_file_location(module.__name__, file)
    exec(compile(source, file, "exec"), vars(module))


def with_small_numbers(text: str) -> str:
    return re.sub(r"7\d{4}", lambda found: str(SCRAMBLED.index(int(found[0]))), text)


def check(seed: int, folder: Path) -> None:
    name, numbers = f"plain_python_{seed}", SCRAMBLED
    module = sys.modules[name] = ModuleType(name)
    file, source = folder / f"{name}.py", source_of(seed, 100)
    try:
        if seed % 5 == 1:  # the module is reloaded
            load(module, file, source_of(seed, 20))
            fa.App([module.Flow])
        load(module, file, source)
        expected = module.compute(SMALL)
        if seed % 5 == 2:  # the source is gone before the app is created, so nothing is ordered
            file.write_text(source_of(seed, 300))
            numbers = SMALL
        fa.App([module.Flow])
        assert module.compute(SMALL) == expected, "outside a workflow"
        driver = Driver(module.Flow, numbers)
        (step,) = driver.execute()
        (seen,), _ = module.echo.signature.decode(step.arguments)
        assert with_small_numbers(seen) == f"True {expected}", (with_small_numbers(seen), expected)
        assert driver.query(module.Flow.look) == seen, "in a query"
        arguments = driver.definition.updates["confirm"].signature.encode((seen,), {})
        (answer,) = driver.activate(UpdateReceived(id="1", name="confirm", arguments=arguments))
        assert answer.failure is None, "in a validator"
    except Exception as error:
        error.add_note(f"seed {seed}:\n{source[source.index('def compute') :]}")
        raise
    finally:
        del sys.modules[name]


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    with tempfile.TemporaryDirectory() as directory:
        for each in range(first, first + count):
            check(each, Path(directory))
    sys.stdout.write(f"{count} seeds agree with plain Python\n")
