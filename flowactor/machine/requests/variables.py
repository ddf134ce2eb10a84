"""The requests that change cluster variables."""

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record
from flowactor.machine.replies import Done, Rejected, Reply, Written
from flowactor.machine.requests.state import MachineState
from flowactor.security import Role

_NAMELESS = Rejected("InvalidInput", "a variable needs a name")


@record(46)
@fast_frozen
class WriteVariable:
    """Set a variable; ``value`` None deletes it."""

    needs = Role.OPERATOR

    name: str
    value: Payload | None

    def apply(self, state: MachineState) -> Reply:
        """Set or delete the variable, whatever its version."""
        if not self.name:
            return _NAMELESS
        if self.value is not None:
            return Written(state.variables.set(self.name, self.value))
        return Done(changed=state.variables.delete(self.name, state.live.level))


@record(47)
@frozen
class CompareAndSetVariable:
    """Set a variable if its version is still ``expected`` (0: it must not exist)."""

    needs = Role.OPERATOR

    name: str
    expected: int
    value: Payload

    def apply(self, state: MachineState) -> Reply:
        """Set the variable, or reject the request if its version has changed."""
        if not self.name:
            return _NAMELESS
        version = state.variables.version(self.name)
        if version != self.expected:
            return Rejected(
                "VersionMismatch",
                f"variable {self.name!r} is at version {version}, not {self.expected}",
            )
        return Written(state.variables.set(self.name, self.value))
