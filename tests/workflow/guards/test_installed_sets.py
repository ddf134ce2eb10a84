"""A program that was installed with pip: its sets have one order, and errors name its lines."""

import importlib
import itertools
import logging
import math
import sys
from textwrap import dedent
from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from flowactor.cluster import hash_seed
from flowactor.levels import INSTALLED_LINES, SETS_IN_WHOLE_PROGRAM
from flowactor.machine.events import RunStarted
from flowactor.machine.notices import RunParked
from flowactor.observability.event_log import level_of
from flowactor.observability.events import HashSeedNotFixed, SetOrderNotGuaranteed, StepStarted
from flowactor.workflow import Interpreter, summary
from tests.workflow.driver import Driver

NAMES = {first + second for first, second in itertools.product("abcde", repeat=2)}

FILES = {
    "shop-1.0.dist-info/RECORD": "shop/__init__.py,,\nshop_tools.py,,\n",
    "shop/__init__.py": "",
    "shop/rules.py": """
        import contextlib

        def listed(names): return [name for name in names]

        @contextlib.contextmanager
        def opened(names):
            yield list(names)

        class Router:
            def targets(self, names): return [*names]
    """,
    "shop_tools.py": "def listed(names): return list(names)",
    "other_library.py": "def listed(names): return list(names)",
    "shared_models.py": """
        import enum
        from dataclasses import dataclass
        from typing import NamedTuple
        import attrs, pydantic

        @dataclass
        class Data:
            names: set[str]
            def listed(self): return list(self.names)

        @dataclass
        class Subclass(Data):
            def listed(self): return [*self.names]

        @attrs.define
        class Attrs:
            names: set[str]
            def listed(self): return list(self.names)

        class Model(pydantic.BaseModel):
            names: set[str]
            def listed(self): return list(self.names)

        class Pair(NamedTuple):
            names: set[str]
            def listed(self): return list(self.names)

        class Role(enum.Enum):
            ADMIN = 1
            def listed(self): return list({a + b for a in "abcde" for b in "abcde"})
    """,
    "shop/careless.py": """
        import asyncio, sys, time
        import flowactor as fa
        from flowactor._support.stack_frames import is_user

        @fa.workflow
        class Careless:
            async def run(self, how: str) -> object:
                return await getattr(self, how)()

            async def clock(self):
                return time.time()

            async def foreign(self):
                await asyncio.sleep(1)

        def frame(): return sys._getframe()
    """,
    "shop/flows.py": """
        from typing import Any
        import flowactor as fa
        import other_library, shop.rules, shop_tools
        from shared_models import Data, Pair
        from shop.rules import Router, opened

        ROUTER = Router()
        TABLE = {"all": lambda names: list(names)}

        @fa.workflow
        class Helpers:
            async def run(self, names: set[str]) -> list[list[str]]:
                with opened(names) as first:
                    return [
                        first,
                        [name for name in names],
                        shop.rules.listed(names),
                        shop_tools.listed(names),
                        ROUTER.targets(names),
                        TABLE["all"](names),
                    ]

        @fa.step
        async def load(names: set[str]) -> Pair:
            return Pair(names)

        @fa.workflow
        class Result:
            async def run(self, names: set[str]) -> list[str]:
                return (await load(names)).listed()

        @fa.workflow
        class Declared:
            async def run(self, teams: list[Data]) -> list[str]:
                return teams[0].listed()

        @fa.workflow
        class Undeclared:
            async def run(self, team: Any) -> list[str]:
                return team.listed()

        @fa.step
        async def greet(name: str) -> None: ...

        @fa.workflow(standby="cold")
        class UsesLibrary:
            async def run(self, names: set[str]) -> None:
                for name in other_library.listed(names):
                    await greet(name)
                await fa.sleep_forever()

            @fa.signal
            def wake(self) -> None: ...
    """,
}


@pytest.fixture
def shop(tmp_path, monkeypatch):
    """The workflows of a program below ``site-packages``, freshly imported."""
    folder = tmp_path / "site-packages"
    for name, text in FILES.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(dedent(text))
    monkeypatch.syspath_prepend(folder)
    yield importlib.import_module("shop.flows")
    for name in [name for name in sys.modules if name.startswith(("shop.", "shop_tools"))]:
        del sys.modules[name]
    for name in ("shop", "shared_models", "other_library"):
        del sys.modules[name]


@pytest.fixture(autouse=True)
def no_other_shop(monkeypatch):
    """Examples of the documentation have a module of the same name."""
    monkeypatch.delitem(sys.modules, "shop", raising=False)


def test_an_installed_program_has_ordered_sets(shop):
    """This covers its whole distribution, decorated helpers, module-level objects and tables."""
    fa.App([shop.Helpers])
    assert Driver(shop.Helpers, NAMES).run() == [sorted(NAMES)] * 6


def test_older_runs_of_an_installed_program_keep_the_order_of_the_process(shop):
    """Their histories were written in that order."""
    fa.App([shop.Helpers, shop.Declared])
    level = SETS_IN_WHOLE_PROGRAM - 1
    assert sorted(NAMES) not in Driver(shop.Helpers, NAMES, level=level).run()
    assert Driver(shop.Declared, [shop.Data(NAMES)], level=level).run() != sorted(NAMES)


def test_errors_name_the_lines_of_an_installed_program(shop, caplog):
    """Its code is not taken for a library. The errors of older runs stay as they were recorded."""
    careless = importlib.import_module("shop.careless")
    workflow = careless.Careless
    fa.App([workflow])
    with pytest.raises(fa.ForeignAwait, match=r"shop/careless\.py:15 uses asyncio\.sleep"):
        Driver(workflow, "foreign").run()
    with pytest.raises(RuntimeError, match="no running event loop"):
        Driver(workflow, "foreign", level=INSTALLED_LINES - 1).run()
    assert careless.is_user(careless.frame())

    driver = Driver(workflow, "clock", replays=False)
    assert "shop/careless.py:12 calls time.time" in caplog.text
    started = [RunStarted(driver.definition.run.encode(("clock",), {}), INSTALLED_LINES)]
    strict = Interpreter(driver.definition, driver.info, strict=True)
    (ended,) = strict.activate(0, started).commands
    assert "careless.py:12 calls time.time" in summary(ended.failure)


def test_methods_of_arguments_and_results_have_ordered_sets(shop):
    """The classes are in another package, and the workflow's code never names them."""
    fa.App([shop.Declared, shop.Result])
    models = sys.modules["shared_models"]
    assert Driver(shop.Declared, [models.Data(NAMES)]).run() == sorted(NAMES)
    assert Driver(shop.Declared, [models.Subclass(NAMES)]).run() == sorted(NAMES)
    assert Driver(shop.Result, NAMES).run() == sorted(NAMES)


@pytest.mark.parametrize("name", ["Data", "Attrs", "Model", "Role"])
def test_methods_of_values_without_a_type_hint_have_ordered_sets(shop, name):
    """Only the payload tells which class it is."""
    fa.App([shop.Undeclared])
    cls = getattr(sys.modules["shared_models"], name)
    value = cls.ADMIN if name == "Role" else cls(names=NAMES)
    assert Driver(shop.Undeclared, value).run() == sorted(NAMES)


def notices(app, monkeypatch, seed):
    flags = SimpleNamespace(hash_randomization=seed != "0", ignore_environment=False)
    monkeypatch.setattr(hash_seed, "sys", SimpleNamespace(flags=flags))
    monkeypatch.setenv("PYTHONHASHSEED", seed)
    events = []
    hash_seed.report_hash_seed(app, events.append)
    return events


def test_a_random_hash_seed_is_a_warning_only_if_it_is_known_to_matter(shop, monkeypatch):
    """The warning names the library. A fixed seed, whichever it is, needs no notice."""
    (warning,) = notices(fa.App([shop.UsesLibrary]), monkeypatch, "random")
    assert (warning.code, level_of(warning)) == (
        "the installed package other_library",
        logging.WARNING,
    )
    (notice,) = notices(fa.App([shop.Helpers, shop.Declared]), monkeypatch, "")
    assert (type(notice), level_of(notice)) == (HashSeedNotFixed, logging.INFO)
    for seed in ("0", "7"):
        assert notices(fa.App([shop.UsesLibrary]), monkeypatch, seed) == []


def test_a_workflow_without_source_code_is_named(monkeypatch):
    """A program that ships only bytecode cannot be compiled a second time."""
    names = {"__name__": "packed"}
    exec("class Packed:\n async def run(self, names): return list(names)", names)
    (warning,) = notices(fa.App([fa.workflow(names["Packed"])]), monkeypatch, "")
    assert warning.code == "packed.Packed.run (no usable source)"


@pytest.mark.long
async def test_an_embedded_node_warns_and_its_parked_run_names_the_cause(
    shop, tmp_path, monkeypatch
):
    """After a restart, the library iterates over the same set in another order."""
    app = fa.App([shop.UsesLibrary])
    notices(app, monkeypatch, "random")
    sender, events = trio.open_memory_channel(math.inf)

    async def next_event(kind):
        while not isinstance(event := await events.receive(), kind):
            pass
        return event

    config = fa.NodeConfig(
        data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, on_event=sender.send_nowait
    )
    with trio.fail_after(60):
        async with fa.Node(app, config) as node:
            assert "other_library" in (await next_event(SetOrderNotGuaranteed)).code
            await node.client.start(shop.UsesLibrary.run, {"ann", "bob"}, id="greet")
            await next_event(StepStarted)
        monkeypatch.setattr(shop.other_library, "listed", lambda names: list(names)[::-1])
        async with fa.Node(app, config) as node:
            await node.client.get_handle("greet").signal("wake")
            reason = (await next_event(RunParked)).reason
    assert "iterates over a set" in reason
    assert "other_library" in reason
    assert "PYTHONHASHSEED" in reason
