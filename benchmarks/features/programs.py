"""The cases that start a Python process: imports, scripts with ``fa.run``, and the commands."""

import subprocess
import sys
from pathlib import Path

from features import data
from features.bench import Bench, case

DEFINITION = """
@dataclasses.dataclass
class Forecast{n}:
    day: datetime.date
    rain: dict[str, float]

@fa.step
def fetch_{n}(day: datetime.date) -> Forecast{n}:
    return Forecast{n}(day, dict(oslo=1.5))

@fa.workflow
async def forecast_{n}(day: datetime.date) -> Forecast{n}:
    return await fetch_{n}(day)
"""
SCRIPT = "import flowactor as fa\nfrom apps import weather\n"


def script(bench: Bench, text: str) -> Path:
    """Return a new folder with ``main.py``."""
    folder = bench.folder / bench.new_id()
    folder.mkdir()
    (folder / "main.py").write_text(text)
    return folder


def time_script(bench: Bench, folder: Path, code: int = 0) -> None:
    with bench.timed():
        bench.python("main.py", folder=folder, code=code)


def definitions(count: int) -> str:
    text = "".join(DEFINITION.format(n=number) for number in range(count))
    names = ", ".join(f"forecast_{number}" for number in range(count))
    return (
        f"import dataclasses, datetime\nimport flowactor as fa\n{text}\napp = fa.App([{names}])\n"
    )


@case("import", "a module with N workflows and steps, and its app", 30)
def importing(bench: Bench, size: int) -> None:
    time_script(bench, script(bench, definitions(size)))


@case("fa.run", "a script with one run of N steps", 50)
def one_call(bench: Bench, size: int) -> None:
    time_script(bench, script(bench, f"{SCRIPT}fa.run(weather.survey, {size})"))


@case("fa.run", "a script with N calls", 3)
def many_calls(bench: Bench, size: int) -> None:
    text = f"{SCRIPT}for n in range({size}):\n    fa.run(weather.measure.run, n)\n"
    time_script(bench, script(bench, text))


@case("fa.run", "a script that resumes after N calls", 3)
def resuming(bench: Bench, size: int) -> None:
    text = f"{SCRIPT}for n in range({size}):\n    fa.run(weather.measure.run, n)\n"
    folder = script(bench, f"{text}raise KeyError\n")
    bench.python("main.py", folder=folder, code=1)
    time_script(bench, folder, code=1)


def time_command(bench: Bench, *words: str) -> None:
    with bench.timed():
        bench.command(*words)


@case("command", "`node` with N workflows starts and stops", 30)
def starting(bench: Bench, size: int) -> None:
    folder = script(bench, definitions(size))
    command = [sys.executable, "-m", "flowactor", "node", "--app", "main:app", "--data", "data"]
    command += ["--bootstrap", "--listen", "127.0.0.1:0", "--log-level", "error"]
    with bench.timed(), subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE) as node:
        assert node.stdout.readline()
        node.terminate()
        node.communicate()


@case("command", "`list` of N runs", 100)
def listing(bench: Bench, size: int) -> None:
    prefix = bench.shared(data.open_runs, size)
    time_command(bench, "list", f"id_prefix={prefix}", "--limit", str(size))


@case("command", "`show` of a run with N steps", 100)
def showing(bench: Bench, size: int) -> None:
    time_command(bench, "show", bench.shared(data.steps, size))


@case("command", "`show` of a run with N children", 50)
def showing_children(bench: Bench, size: int) -> None:
    time_command(bench, "show", bench.shared(data.children, size))


@case("command", "`result` with N readings", 500)
def result(bench: Bench, size: int) -> None:
    time_command(bench, "result", bench.shared(data.large_value, size))


@case("command", "`stream` of N values", 500)
def streaming(bench: Bench, size: int) -> None:
    time_command(bench, "stream", bench.shared(data.stream, size), "live")


@case("command", "`export` of N runs", 100)
def exporting(bench: Bench, size: int) -> None:
    prefix = bench.shared(data.open_runs, size)
    ids = (f"{prefix}{number}" for number in range(size))
    time_command(bench, "export", *ids, "--folder", bench.new_id())


@case("command", "`replay` of a run with N steps", 100)
def replaying(bench: Bench, size: int) -> None:
    file = f"{bench.new_id()}.history.jsonl"
    bench.command("export", bench.shared(data.steps, size), "-o", file)
    with bench.timed():
        bench.python("-m", "flowactor", "replay", file, "--app", "apps.weather:app")


@case("command", "`schedules` with N schedules", 20)
def listing_schedules(bench: Bench, size: int) -> None:
    data.schedules(bench, size)
    time_command(bench, "schedules", "list")
