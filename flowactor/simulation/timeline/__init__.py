"""Timelines of a simulation: an interactive page, an SVG picture, and a text table.

``Timeline.of(lines, ...)`` reads a trace; the renderers draw the result. Equal traces give equal
bytes. ``elements`` and ``wording`` define what is drawn and what it is called. The page and the
picture share the style sheet ``picture.css``.

Time runs to the right, and each node, worker, run and client has a horizontal ``Lane``. A *span* on
it has a duration, such as a step, and a ``Point`` is a single event. An *arrow* is a message, a
*band* is a fault, and a *break* is an idle period that is drawn as a narrow strip. Positions and
sizes are in pixels.

An element has a *kind* such as "role", a *form* that refines it such as "leader", and a tuple of
*details*, in which "" means missing. ``wording`` reads the details by position, so their order must
not change.
"""

from flowactor.simulation.timeline.model import Timeline
from flowactor.simulation.timeline.page import render_html
from flowactor.simulation.timeline.picture import render_svg
from flowactor.simulation.timeline.table import render_text

__all__ = ["Timeline", "render_html", "render_svg", "render_text"]
