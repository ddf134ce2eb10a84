"""The kinds of events that clients see in a history. The manual shows their docstrings."""

import enum


class EventKind(enum.StrEnum):
    """What an ``EventView`` reports. Its ``kind`` is the name of a member in lowercase."""

    STARTED = enum.auto()
    """The run was created. The detail has its type and version."""
    INPUT = enum.auto()
    """The code has received its arguments, which are the value. The detail is ``continued as new``
    for all but the first input.
    """
    STEP_SCHEDULED = enum.auto()
    """The workflow has called a step. The value is its arguments."""
    ATTEMPT_STARTED = enum.auto()
    """An attempt of a step has started."""
    ATTEMPT_FAILED = enum.auto()
    """An attempt has failed. The detail has the step, the attempt, the reason and the error."""
    CHECKPOINT = enum.auto()
    """A call of ``fa.compute`` inside a step has returned the value."""
    STEP_COMPLETED = enum.auto()
    """A step has returned the value."""
    STEP_FAILED = enum.auto()
    """A step has failed for good. The detail has the number of attempts and the error."""
    STEP_CANCELLED = enum.auto()
    """The workflow has cancelled a step."""
    TIMER_ARMED = enum.auto()
    """The workflow has set a timer."""
    TIMER_FIRED = enum.auto()
    """A timer has fired."""
    TIMER_CANCELLED = enum.auto()
    """The workflow no longer needs a timer."""
    SIGNAL_RECEIVED = enum.auto()
    """A signal has arrived. The value is its arguments."""
    SIGNAL_UNREAD = enum.auto()
    """The run has ended before its code received this signal."""
    REMINDED = enum.auto()
    """A reminder has reached an actor. The detail has its handler and key, and the value is its
    arguments.
    """
    HANDLER_WAITS = enum.auto()
    """An actor's handler has begun to wait."""
    HANDLER_ENDED = enum.auto()
    """An actor's handler has returned. The detail says what it has changed."""
    HANDLER_FAILED = enum.auto()
    """An actor's handler has raised an error."""
    UPDATE_RECEIVED = enum.auto()
    """An update has arrived. The detail has its name and id, and the value is its arguments."""
    UPDATE_COMPLETED = enum.auto()
    """An update has returned the value."""
    UPDATE_FAILED = enum.auto()
    """The handler of an update has raised an error."""
    UPDATE_REFUSED = enum.auto()
    """An update was refused before its handler ran."""
    PROMISE_CREATED = enum.auto()
    """The workflow has created a promise. The detail has the start of its token, and the expected
    type.
    """
    PROMISE_RESOLVED = enum.auto()
    """A promise was resolved with the value."""
    PROMISE_REJECTED = enum.auto()
    """A promise was rejected with an error."""
    CHILD_REQUESTED = enum.auto()
    """The workflow has asked to start a child. The value is its arguments."""
    CHILD_STARTED = enum.auto()
    """The child has started."""
    CHILD_REFUSED = enum.auto()
    """The child could not be started."""
    CHILD_ENDED = enum.auto()
    """A child has ended. The detail has its id, its status and any error, and the value is its
    result.
    """
    MESSAGE_SENT = enum.auto()
    """The workflow has sent a message to another run. The value is its arguments."""
    MESSAGE_DELIVERED = enum.auto()
    """The other run has accepted the message."""
    MESSAGE_REFUSED = enum.auto()
    """The message was refused."""
    REPLY_RECEIVED = enum.auto()
    """Another run has replied. The detail and the value are as in ``child_ended``."""
    COMPENSATION_STARTED = enum.auto()
    """A saga has begun to compensate. If it has concurrent branches, the detail names its branch
    and counts the earlier ones.
    """
    COMPENSATION_ENDED = enum.auto()
    """A saga has finished compensating."""
    PATCHED = enum.auto()
    """The run has taken the new branch of a patch."""
    VALUE_SENT = enum.auto()
    """Workflow code has sent the value to a stream. The values of steps are not in the history."""
    VARIABLE_SET = enum.auto()
    """A variable of the run was set to the value."""
    ATTRIBUTES_SET = enum.auto()
    """The run's search attributes have changed."""
    QUEUED = enum.auto()
    """The run waits in a queue. The detail has the queue, the key and the priority."""
    ADMITTED = enum.auto()
    """The queue has let the run begin."""
    DELAYED = enum.auto()
    """The run waits for the time of its start."""
    DELAY_ENDED = enum.auto()
    """The time of its start has come."""
    PAUSED = enum.auto()
    """The run was paused. The detail is the note."""
    UNPAUSED = enum.auto()
    """The pause has ended."""
    PARKED = enum.auto()
    """The run was parked. The detail is the reason."""
    RESUMED = enum.auto()
    """The run is no longer parked."""
    OWNER_CHANGED = enum.auto()
    """Another node executes the run. The detail has the node and the epoch, which counts the run's
    owners.
    """
    FORKED = enum.auto()
    """The run is a fork. The detail names the run from which the earlier events come."""
    CALL_DECIDED = enum.auto()
    """An operator has chosen to reuse or rerun a call of a retry."""
    CANCEL_REQUESTED = enum.auto()
    """The run was asked to cancel. The detail is the reason."""
    COMPLETED = enum.auto()
    """The run has returned the value."""
    FAILED = enum.auto()
    """The run has raised an error."""
    CANCELLED = enum.auto()
    """The run has ended after a cancellation."""
    TERMINATED = enum.auto()
    """The run was terminated."""
    TIMED_OUT = enum.auto()
    """The run has exceeded its timeout."""
