"""A real browser that is used as people use it: with mouse and keys."""

import json

from tests.simulation.timeline import browser
from tests.simulation.timeline.browser import Browser, find_browser
from tests.waiting import until

PATIENCE_SECONDS = 30

needs_browser = browser.needs_browser


class Tab(Browser):
    """Its page may be replaced at any time, so questions about it are repeated."""

    def __init__(self, folder):
        super().__init__(find_browser(), folder)

    def until(self, expression):
        """Wait until a JavaScript expression is true in a loaded page, and return it."""
        return until(
            lambda: self.evaluate(f"document.readyState == 'complete' && ({expression})"),
            lambda: f"{expression}\n{self.text()}",
            seconds=PATIENCE_SECONDS,
            interval=0.05,
            tolerated=(AssertionError,),  # between two pages
        )

    def text(self, selector="body"):
        return self.evaluate(f"{_element(selector)}.innerText")

    def count(self, selector):
        return self.evaluate(f"document.querySelectorAll({json.dumps(selector)}).length")

    def see(self, text, selector="body"):
        """Wait until an element shows this text."""
        self.until(f"{_element(selector)}?.innerText.includes({json.dumps(text)})")

    def press(self, selector):
        """Click on the middle of an element."""
        self.click_at(*self.middle_of(selector), 1)

    def middle_of(self, selector):
        """Scroll to an element once it is visible, and return its position."""
        return self.until(f"""(element => {{
            element.scrollIntoView({{block: "nearest", inline: "nearest"}});
            const box = element.getBoundingClientRect();
            return box.width && [box.x + box.width / 2, box.y + box.height / 2];
        }})({_element(selector)})""")

    def click_at(self, x, y, count):
        """Click without waiting for the page. ``count`` is 2 for the end of a double click."""
        for kind in ("mousePressed", "mouseReleased"):
            self.mouse(kind, x, y, button="left", clickCount=count)

    def fill(self, selector, text):
        self.press(selector)
        self.settle()
        self.type(text)

    def type(self, text):
        self.command("Input.insertText", text=text)

    def enter(self):
        self.command(
            "Input.dispatchKeyEvent",
            type="keyDown",
            key="Enter",
            text="\r",
            windowsVirtualKeyCode=13,
        )

    def device(self, width, height, scheme="light", scale=1):
        """Become a screen of this size; a narrow one is a phone."""
        self.command(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=scale,
            mobile=width < 600,
        )
        features = {"prefers-color-scheme": scheme, "prefers-reduced-motion": "reduce"}
        named = [{"name": name, "value": value} for name, value in features.items()]
        self.command("Emulation.setEmulatedMedia", features=named)


def _element(selector):
    return f"document.querySelector({json.dumps(selector)})"
