"""Builds histories of the calls to one variable, explicitly or from generated plans."""

from hypothesis import strategies as st

from flowactor.simulation.checks.clients import Deleted, Held, Mismatched, ObservedCall, Wrote


def history(*rows):
    """Calls from rows of (client, sent, answered, request, answer)."""
    return [
        ObservedCall(client, number, "x", request[0], request[1:], invoked, returned, answer)
        for number, (client, invoked, returned, request, answer) in enumerate(rows, 1)
    ]


def write(client, invoked, returned, value, version=None):
    return client, invoked, returned, ("write", value), version and Wrote(version)


def read(client, invoked, returned, value=None, version=0):
    return client, invoked, returned, ("read",), Held(value, version)


def swap(client, invoked, returned, expected, value, answer=None):
    return client, invoked, returned, ("compare_and_set", expected, value), answer


def delete(client, invoked, returned, changed=None):
    return client, invoked, returned, ("delete",), None if changed is None else Deleted(changed)


REQUESTS = st.one_of(
    st.tuples(st.just("read")),
    st.tuples(st.just("delete")),
    st.tuples(st.just("write"), st.integers(1, 3)),
    st.tuples(st.just("compare_and_set"), st.integers(0, 3), st.integers(1, 3)),
)
"""Few distinct values, so that values do not identify writes."""
PLANS = st.lists(
    st.tuples(
        REQUESTS, st.integers(0, 30), st.integers(0, 9), st.integers(0, 9), st.integers(0, 9)
    ),
    max_size=25,
)
"""(request, time of sending, delay until its effect, delay until the answer, fate)"""


class Variable:
    """A variable that executes each request at once. Its answers are correct by construction.

    ``lasting`` says for each delete whether versions continue after it. By default they do not.
    """

    def __init__(self, lasting=()):
        self.value, self.version, self._last = None, 0, 0
        self._lasting = iter(lasting)

    def perform(self, what, *arguments):
        if what == "read":
            return Held(self.value, self.version)
        if what == "delete":
            changed = self.version > 0
            self.value, self.version = None, 0
            self._last *= next(self._lasting, False)
            return Deleted(changed)
        if what == "compare_and_set":
            expected, *arguments = arguments
            if expected != self.version:
                return Mismatched(self.version)
        self._last += 1
        self.value, self.version = arguments[0], self._last
        return Wrote(self.version)


def executed(plans):
    """The history of a variable that executes each planned request at its own time. The first two
    fates lose the answer, and the first one also the request.
    """
    variable, found = Variable(), []
    order = sorted(range(len(plans)), key=lambda number: plans[number][1] + plans[number][2])
    for number in order:
        (what, *arguments), asked, lasted, waited, fate = plans[number]
        answer = None if fate == 0 else variable.perform(what, *arguments)
        returned = None if fate <= 1 else asked + lasted + waited
        answer = None if fate <= 1 else answer
        found.append(
            ObservedCall(number % 5, number, "x", what, tuple(arguments), asked, returned, answer)
        )
    return found
