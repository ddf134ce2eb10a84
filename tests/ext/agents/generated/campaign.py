"""Runs generated conversations on three nodes and a worker, and checks that no tool acts twice.

    python -m tests.ext.agents.generated.campaign FIRST_SEED COUNT [MUTANT]

A batch of conversations passes four phases together: the first release, in which processes get
``kill -9`` and the MCP server restarts; a deploy, with fixes for the failed runs; a rollback; and
the restore of a backup from before the first prompt. A seed determines its conversation, but not
the timing.

The folder of a batch with faults is kept.
"""

# ruff: noqa: T201

import json
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from subprocess import PIPE

import attrs
from attrs import evolve

import flowactor as fa
from flowactor.machine.forks.decisions import doubtful_call, offers_reuse
from flowactor.protocol.bulk import StartBulk
from tests.ext.agents.generated.contract import faults_of
from tests.ext.agents.generated.conversations import Conversation
from tests.processes.addresses import free_addresses
from tests.processes.nodes import ROOT, NodeProcess
from tests.processes.warm import warm_starter

MUTANTS = [
    "discard-siblings",
    "pass-over-calls",
    "checkpoint-keys",
    "forget-at-interrupts",
    "record-lost-calls",
    "resume-other-work",
]
PACKAGE = "tests.ext.agents.generated"
BATCH = 125
AT_ONCE = 45
ENDS_BETWEEN_KILLS = 50
"""On a busy machine, more frequent kills would keep the cluster from making any progress."""
PATIENCE_SECONDS = 400
POLL_SECONDS = 2
NO_TELEMETRY = {"LANGSMITH_TRACING": "false", "FASTMCP_CHECK_FOR_UPDATES": "off"}


class Person:
    """Leads one conversation through a phase: asks, approves, presses Stop, and retries."""

    def __init__(self, client, conversation, phase):
        self.client, self.conversation, self.phase = client, conversation, phase
        self.run = client.get_handle(conversation.name)
        self.turn, self.has_stopped = 0, False

    def lead(self):
        # One retry for an error of the previous phase, and one for a model error that is still due.
        retries = 2 * (self.phase != "first" and self.conversation.host != "chat")
        while True:
            status, error = self.follow()
            failures = (x for x in self.run.history() if x.kind == "attempt_failed")
            self.conversation.write("history", errors=" ".join(x.detail for x in failures))
            if status != "failed" or not retries:
                break
            retries -= 1
            if self.conversation.edit in ("swap", "timestamp", "note"):
                self.conversation.write("asked again")  # the step loses its checkpoints
            self.retry()
            self.run = self.client.get_handle(self.conversation.name)
        self.conversation.write("end", phase=self.phase, status=status, error=error)

    def retry(self):
        """Without ``keys``, act as a client of the previous release, which sent no options."""
        if keys := self.conversation.keys:
            self.run.fork(keys=keys)
            return
        run_id = secrets.token_hex(16)
        criteria = self.client.select(id_prefix=self.run.id, status="failed")._criteria
        criteria = evolve(criteria, id_suffix=self.run.id)
        self.client._sender.change(StartBulk(f"bulk-{run_id}", run_id, criteria, "fork"))
        self.client.get_bulk(f"bulk-{run_id}").wait()

    def follow(self):
        deadline = time.monotonic() + PATIENCE_SECONDS
        with suppress(fa.CallerError):
            self.run.retry_now()
        while time.monotonic() < deadline:
            with suppress(fa.Unavailable, fa.DeadlineExceeded):
                self.answer_the_run()
                if self.is_waiting_for_deploy():
                    return "waiting", ""
                if end := self.chat() if self.conversation.host == "chat" else self.result():
                    return end
        return "stuck", str(self.run.describe())

    def answer_the_run(self):
        view = self.run.describe()
        if call := doubtful_call(view.reason):
            self.conversation.write("question")
            with suppress(fa.CallerError):  # the key is only offered for the same customer
                self.run.decide("reuse" if offers_reuse(view.reason) else "rerun", call=call)
        for promise in view.calls.promises:
            with suppress(fa.CallerError):
                self.client.resolve(promise.token, True)
        if not self.has_stopped and self.conversation.events(hangs="stop", phase=self.phase):
            if self.conversation.host == "chat":
                self.run.update("stop", id="stop")
            else:
                self.run.cancel()
            self.has_stopped = True

    def is_waiting_for_deploy(self):
        is_throttled = self.conversation.outage[1] == 429
        return is_throttled and self.conversation.events(kind="outage", phase=self.phase)

    def chat(self):
        try:
            self.run.update("say", str(self.turn), id=f"turn {self.turn}", timeout=POLL_SECONDS)
        except fa.UpdateFailed as error:
            if "TurnStopped" not in str(error):
                return "failed", str(error)
            self.conversation.write("stopped", turn=self.turn)
        self.turn += 1
        return ("completed", "") if self.turn == self.conversation.turns else None

    def result(self):
        try:
            self.run.result(POLL_SECONDS)
        except (fa.WorkflowFailed, fa.WorkflowCancelled) as error:
            return self.run.describe().status.value, str(error)
        return "completed", ""


class Batch:
    def __init__(self, seeds, folder, starter, mutant=""):
        self.conversations = [Conversation(seed, folder) for seed in seeds]
        self.folder, self.starter, self.mutant = folder, starter, mutant
        *self.addresses, self.bank_address = free_addresses(4)
        self.processes, self.killed = [], []
        self.bank, self.next_bank, self.restarts = None, None, 0

    def run(self):
        """Return the faults by seed."""
        if any(call.tool == "mcp" for each in self.conversations for call in each.calls):
            self.start_bank()
        try:
            self.pass_phases()
        finally:
            for bank in filter(None, (self.bank, self.next_bank)):
                with bank:
                    bank.kill()
        return {each.seed: faults for each in self.conversations if (faults := faults_of(each))}

    def start_bank(self):
        """The next server loads in advance, which takes most of a minute on a busy machine."""
        self.bank = self.next_bank or self.load_bank()
        self.bank.stdin.close()
        self.next_bank = self.load_bank()

    def load_bank(self):
        command = [sys.executable, "-m", f"{PACKAGE}.bank_server", self.folder, self.bank_address]
        with (self.folder / "bank.log").open("a") as log:
            return subprocess.Popen(command, cwd=ROOT, stdin=PIPE, stdout=log, stderr=log)

    def restart_bank_if_due(self):
        """Restart the MCP server if a call waits for that. Other calls are hit at random."""
        doomed = (each for each in self.conversations if "restart" in each.kinds)
        if any(each.events(hangs="restart", pid=self.bank.pid) for each in doomed):
            if self.restarts % 2:  # as in a deploy, with a short grace period
                self.bank.terminate()
                with suppress(subprocess.TimeoutExpired):
                    self.bank.wait(1)
            self.bank.kill()
            self.bank.wait()
            self.restarts += 1
            self.start_bank()

    def pass_phases(self):
        with self.cluster("first", self.conversations) as client:
            for each in self.conversations:
                if each.host == "chat":
                    client.start(each.name, id=each.name)
                else:
                    client.start(each.name, "0", id=each.name, delay=3600)
            client.backup(str(self.folder / "backups"))
            self.lead(client, "first", self.conversations)
            self.check_interruptions()
        for phase in ("deploy", "rollback"):
            if unfinished := [each for each in self.conversations if is_unfinished(each)]:
                with self.cluster(phase, unfinished) as client:
                    self.lead(client, phase, unfinished)
        if restored := [each for each in self.conversations if "restore" in each.kinds]:
            self.restore(restored)

    def restore(self, conversations):
        del self.addresses[1:]
        shutil.rmtree(self.folder / "data-0")
        options = [str(self.folder / "backups"), *self.options_of_node(0)]
        command = self.process(["backup", "restore"], options, "restore", {})
        command.spawn()
        assert command.wait_end(PATIENCE_SECONDS) == 0, command.last_lines()
        for each in conversations:
            each.write("restore")
        with self.cluster("restore", conversations) as client:
            self.lead(client, "restore", conversations)

    def lead(self, client, phase, conversations):
        with ThreadPoolExecutor(AT_ONCE) as pool:
            people = [pool.submit(Person(client, each, phase).lead) for each in conversations]
            while busy := wait(people, timeout=1).not_done:
                self.restart_bank_if_due()
                ended = len(people) - len(busy)
                if phase == "first" and ended >= ENDS_BETWEEN_KILLS * len(self.killed):
                    self.kill_if_due()
        for person in people:
            person.result()

    def kill_if_due(self):
        """Kill a process in which a tool waits for that. Other conversations are hit at random."""
        doomed = (each for each in self.conversations if "kill" in each.kinds)
        hanging = (each for each in doomed if not each.events(kind="end"))
        pids = [event.pid for each in hanging for event in each.events(hangs="kill")]
        for process in self.processes:
            if process.running.pid in pids[-1:]:
                self.killed.append(process.running.pid)
                process.kill()
                process.spawn()

    def check_interruptions(self):
        """Look before the nodes end, which would interrupt everything."""
        deadline = time.monotonic() + 30
        for each in self.conversations:
            for effect in each.events(hangs="stop") + each.events(hangs="timeout"):
                if effect.pid in self.killed or each.calls[effect.call].tool == "plain":
                    continue
                ends = ["cancelled"] + ["raised"] * (each.calls[effect.call].tool == "mcp")
                # A restart of the MCP server may have ended the call first.
                while not any(each.events(kind=kind, call=effect.call) for kind in ends):
                    if time.monotonic() > deadline:
                        each.write("left running")
                        break
                    time.sleep(POLL_SECONDS)

    def options_of_node(self, index):
        return ["--listen", self.addresses[index], "--data", str(self.folder / f"data-{index}")]

    def process(self, command, options, name, environment):
        def start(request):
            return self.starter(attrs.evolve(request, arguments=[*command, *options]))

        return NodeProcess([], self.folder / f"{name}.log", ROOT, environment, start)

    @contextmanager
    def cluster(self, phase, conversations):
        """Start the nodes and the worker with the code of this phase. They end by ``kill -9``."""
        seeds = [each.seed for each in conversations]
        described = [str(self.folder), seeds, phase, self.mutant, self.bank_address]
        environment = {"AGENT_CAMPAIGN": json.dumps(described), **NO_TELEMETRY}
        everyone, app = ",".join(self.addresses), ["--app", f"{PACKAGE}.app:app"]
        node = ["node", "--json", *app, *(["--peers", everyone] if phase == "first" else [])]
        nodes = [
            self.process(node, self.options_of_node(index), f"node-{index}", environment)
            for index in range(len(self.addresses))
        ]
        options = ["--connect", everyone, "--slots", "100"]
        self.processes = [*nodes, self.process(["worker", *app], options, "worker", environment)]
        with ExitStack() as stack:
            for process in self.processes:
                stack.callback(process.close)
                process.spawn()
            for process in nodes:
                process.wait_ready()
            patient = {"connect_timeout": PATIENCE_SECONDS, "request_timeout": PATIENCE_SECONDS}
            yield stack.enter_context(fa.sync.connect(everyone, **patient))


def is_unfinished(conversation):
    status = conversation.events(kind="end")[-1].status
    return status == "waiting" or (status == "failed" and conversation.host != "chat")


def starter():
    return warm_starter(ROOT, f"{PACKAGE}.agents")


def main(first, count, mutant=""):
    if mutant not in ("", *MUTANTS):
        return f"the mutants are {', '.join(MUTANTS)}"
    seeds, totals = range(int(first), int(first) + int(count)), Counter()
    with starter() as warm:
        for index in range(0, len(seeds), BATCH):
            folder = Path(tempfile.mkdtemp(prefix="agents-"))
            batch = Batch(seeds[index : index + BATCH], folder, warm, mutant)
            broken = batch.run()
            for seed, faults in broken.items():
                print(f"seed {seed}: {'; '.join(faults)} (see {folder})")
            totals.update(
                seeds=len(batch.conversations), broken=len(broken), kills=len(batch.killed)
            )
            totals.update(restarts=batch.restarts)
            for each in batch.conversations:
                totals.update(interrupts=len(each.events(kind="shown")))
                totals.update(questions=len(each.events(kind="question")))
                totals.update([each.host, *(end.phase for end in each.events(kind="end")[1:])])
                totals.update(workers=int(each.on_worker), effects=len(each.events(kind="effect")))
            print(", ".join(f"{name}: {number}" for name, number in totals.items()), flush=True)
            if not broken:
                shutil.rmtree(folder)
    return int(totals["broken"] > 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
