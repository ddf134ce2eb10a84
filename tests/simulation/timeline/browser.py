"""A headless Chromium, controlled through two pipes: without a port, driver or package.

The browser ends as soon as its pipe is closed, so nothing is left behind.
"""

import base64
import json
import os
import selectors
import shutil
import subprocess
import time

import pytest

NAMES = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable", "chrome")
FLAGS = (
    "--headless=new",
    "--no-sandbox",  # required as root; it only opens pages of these tests
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-extensions",
    "--disable-background-networking",
    "--no-first-run",
    "--remote-debugging-pipe",
)
HAND_OVER = 'exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1'
"""The browser reads commands from file descriptor 3 and answers on 4."""
ANSWER_SECONDS = 20.0


def find_browser():
    """Path of a Chromium or Chrome, or None. ``CHROME_BIN`` overrides the search."""
    named = os.environ.get("CHROME_BIN", "")
    return shutil.which(named) or next(filter(None, map(shutil.which, NAMES)), None)


def needs(program, reason):
    """A mark that skips a test if ``program`` was not found. In CI, the test fails instead."""
    is_required = bool(os.environ.get("CI") or os.environ.get("FLOWACTOR_CI"))
    return pytest.mark.skipif(program is None and not is_required, reason=reason)


NO_BROWSER = "this test needs Chromium or Chrome: install one, or name it in CHROME_BIN"
needs_browser = needs(find_browser(), NO_BROWSER)


class Browser:
    """A browser with one page. Use it as a context manager.

    Attributes:
        errors: errors of the console and the page so far.
    """

    def __init__(self, path, folder, *, width=1400, height=1100):
        if path is None:
            pytest.fail(NO_BROWSER)
        self.errors = []
        self._number = 0
        self._buffer = b""
        self._answers = {}
        self._events = []
        self._session = None
        arguments = (*FLAGS, f"--user-data-dir={folder}", f"--window-size={width},{height}")
        self._process = subprocess.Popen(
            ("/bin/sh", "-c", HAND_OVER, path, *arguments, "about:blank"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self._write, self._read = self._process.stdin.fileno(), self._process.stdout.fileno()
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._read, selectors.EVENT_READ)

    def __enter__(self):
        try:
            targets = self.command("Target.getTargets")["targetInfos"]
            page = next(target for target in targets if target["type"] == "page")
            attached = self.command(
                "Target.attachToTarget", targetId=page["targetId"], flatten=True
            )
            self._session = attached["sessionId"]
            for domain in ("Page", "Runtime", "Log"):
                self.command(f"{domain}.enable")
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """Close the pipe, which ends the browser. If it does not end, kill it by its process id."""
        self._selector.close()
        self._process.stdin.close()
        self._process.stdout.close()
        try:
            self._process.wait(ANSWER_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait(ANSWER_SECONDS)

    def command(self, method, **parameters):
        """Send a command of the DevTools protocol and return its answer."""
        self._number += 1
        asked = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            asked["sessionId"] = self._session
        os.write(self._write, json.dumps(asked).encode() + b"\0")
        number = self._number
        self._pump(lambda: number in self._answers, method)
        answer = self._answers.pop(number)
        assert "error" not in answer, f"{method}: {answer['error']}"
        return answer["result"]

    def open(self, page):
        """Load a file, or the page at a URL, and wait for its load event."""
        self._events.clear()
        self.command("Page.navigate", url=page if isinstance(page, str) else page.as_uri())
        self._pump(lambda: "Page.loadEventFired" in self._events, "loading the page")

    def evaluate(self, expression):
        """Evaluate a JavaScript expression and return plain data. Promises are awaited."""
        answer = self.command(
            "Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True
        )
        assert "exceptionDetails" not in answer, answer.get("exceptionDetails")
        return answer["result"].get("value")

    def settle(self):
        """Wait for two frames, so that all pending changes are drawn."""
        self.evaluate(
            "new Promise(done => requestAnimationFrame(() => requestAnimationFrame(() => done(1))))"
        )

    def mouse(self, kind, x, y, **more):
        """Send a real mouse event."""
        self.command("Input.dispatchMouseEvent", type=kind, x=x, y=y, **more)

    def drag(self, x0, y0, x1, y1):
        """Press, move and release the mouse button."""
        self.mouse("mousePressed", x0, y0, button="left", clickCount=1, buttons=1)
        self.mouse("mouseMoved", (x0 + x1) / 2, (y0 + y1) / 2, button="left", buttons=1)
        self.mouse("mouseMoved", x1, y1, button="left", buttons=1)
        self.mouse("mouseReleased", x1, y1, button="left", clickCount=1)
        self.settle()

    def click(self, x, y):
        """Click at a position."""
        self.mouse("mousePressed", x, y, button="left", clickCount=1, buttons=1)
        self.mouse("mouseReleased", x, y, button="left", clickCount=1)
        self.settle()

    def wheel(self, x, y, by):
        """Turn the mouse wheel."""
        self.mouse("mouseWheel", x, y, deltaX=0, deltaY=by)
        self.settle()

    def key(self, key):
        """Press a key."""
        text = {"text": key} if len(key) == 1 else {}
        self.command("Input.dispatchKeyEvent", type="keyDown", key=key, **text)
        self.command("Input.dispatchKeyEvent", type="keyUp", key=key)
        self.settle()

    def screenshot(self, path):
        """Save the visible page as a PNG file."""
        path.write_bytes(base64.b64decode(self.command("Page.captureScreenshot")["data"]))

    def _pump(self, done, what):
        deadline = time.monotonic() + ANSWER_SECONDS
        while not done():
            left = deadline - time.monotonic()
            assert left > 0, f"the browser did not answer in time: {what}"
            assert self._selector.select(left), f"the browser was silent: {what}"
            chunk = os.read(self._read, 1 << 20)
            assert chunk, f"the browser has gone: {what}"
            *whole, self._buffer = (self._buffer + chunk).split(b"\0")
            for text in whole:
                self._take(json.loads(text))

    def _take(self, message):
        if "id" in message:
            self._answers[message["id"]] = message
            return
        method, parameters = message["method"], message["params"]
        self._events.append(method)
        if method == "Runtime.exceptionThrown":
            self.errors.append(str(parameters["exceptionDetails"]))
        if method == "Runtime.consoleAPICalled" and parameters["type"] in {"error", "warning"}:
            self.errors.append(str(parameters["args"]))
        if method == "Log.entryAdded" and parameters["entry"]["level"] in {"error", "warning"}:
            self.errors.append(parameters["entry"]["text"])
