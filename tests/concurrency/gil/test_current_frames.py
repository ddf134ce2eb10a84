"""Looking at the stacks of other threads is safe."""

import subprocess
import sys

import pytest

PROGRAM = """
import gc, threading
from flowactor._support.stack_frames import current_frames

for _ in range(50):  # each one's frame object has to be allocated, which starts a collection
    threading.Thread(target=threading.Event().wait, daemon=True).start()
gc.collect()
gc.callbacks.append(lambda *_: threading.Thread(target=int).start())  # needs the list of threads
gc.set_threshold(20)
count = len(current_frames())
gc.callbacks.clear()
assert count > 50 and gc.isenabled()
"""


@pytest.mark.processes
def test_a_garbage_collection_causes_no_deadlock():
    """With ``sys._current_frames``, this program hangs forever on Python 3.11."""
    subprocess.run([sys.executable, "-c", PROGRAM], check=True, timeout=50)
