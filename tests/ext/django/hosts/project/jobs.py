"""Tasks that run until a test lets them end. Each ``name`` notes its attempts in ``notes``."""

import asyncio
import ctypes
import subprocess
import sys
import time
from pathlib import Path

from notes import note

import flowactor as fa
from flowactor.ext.django.framework import task

POLITE_HELPER = """
import signal, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
print(flush=True)
sys.stdin.read()
"""
HELPERS = []


def wait_for(name):
    while not Path(f"{name}.go").exists():
        time.sleep(0.05)


@task(takes_context=True)
def hold(context, name):
    note(f"{name} {context.attempt}")
    wait_for(name)


@task(takes_context=True)
def quick(context, name):
    note(f"{name} {context.attempt}")


@task
async def block_the_loop(name):
    note(f"{name} 1")
    wait_for(name)


@task(takes_context=True)
async def wait_in_the_lifespans_loop(context, name):
    note(f"{name} {context.attempt}")
    await asyncio.sleep(3600 if context.attempt == 1 else 0)
    return fa.resources(asyncio.AbstractEventLoop) is asyncio.get_running_loop()


@task
def keep_the_gil(name):
    note(f"{name} 1")
    wait_for(name)
    ctypes.PyDLL(None).sleep(25)
    note("ended 1")


@task(takes_context=True)
def retried_then_hold(context, name):
    note(f"{name} {context.attempt}")
    if context.attempt == 1:
        raise fa.Unavailable("the task's own request has failed")
    wait_for(name)


def fail_during_the_stop(context, name, programs):
    """Fails in its first attempt. ``programs`` says whether it has one at the time of the stop."""
    if programs == "ended":
        subprocess.run([sys.executable, "-I", "-S", "-c", ""], check=True)
        time.sleep(1)
    elif programs == "running":
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        HELPERS.append(subprocess.Popen([sys.executable, "-c", POLITE_HELPER], **pipes))
        HELPERS[-1].stdout.readline()
    note(f"{name} {context.attempt}")
    wait_for(name)
    if context.attempt == 1:
        raise KeyError("customer")


@task(takes_context=True)
def fail_in_thread(context, name, programs):
    fail_during_the_stop(context, name, programs)


@task(takes_context=True)
def fail_in_process(context, name, programs):
    fail_during_the_stop(context, name, programs)


@task(takes_context=True)
def fail_in_once(context, name, programs):
    fail_during_the_stop(context, name, programs)
