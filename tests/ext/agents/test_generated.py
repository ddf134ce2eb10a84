"""Generated conversations keep the guide's contract, and break it if one of its rules is undone."""

from itertools import count, islice

import pytest

from tests.ext.agents.generated.campaign import Batch, starter
from tests.ext.agents.generated.conversations import Conversation

pytestmark = [pytest.mark.long, pytest.mark.processes, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def warm():
    with starter() as started:
        yield started


def seeds_where(condition, folder):
    return list(islice((seed for seed in count() if condition(Conversation(seed, folder))), 4))


def has_slow_sibling(conversation):
    calls = conversation.next_calls(0, set(), "first")
    return (
        conversation.kinds == {"raise"}
        and all(call.tool in ("plain", "async") for call in calls)
        and any(call.raises and call.seconds < 0.3 for call in calls)
        and any(call.seconds == 0.3 for call in calls)
    )


def renames_a_called_tool(conversation):
    is_called = conversation.changed_tool == conversation.calls[0].tool
    return conversation.kinds == {"deploy"} and conversation.deploy == "renamed tool" and is_called


def is_restored(conversation):
    return conversation.kinds == {"restore"}


def skips_a_customer(conversation):
    return conversation.edit == "skip" and not conversation.kinds & {"kill", "timeout", "stop"}


def skips_an_argument(conversation):
    return skips_a_customer(conversation) and not conversation.uses_context


def skips_a_context(conversation):
    return skips_a_customer(conversation) and conversation.uses_context


def test_chats_on_a_worker_keep_their_keys_through_a_restore(warm, tmp_path):
    """The later turns keep them too, although the answers before them have changed."""

    def is_such_a_chat(each):
        return is_restored(each) and each.host == "chat" and each.on_worker and each.turns > 1

    assert Batch(seeds_where(is_such_a_chat, tmp_path), tmp_path, warm).run() == {}


def test_no_tool_acts_twice(warm, tmp_path):
    """The conversations meet errors, kills, deploys, retries and a restore."""
    assert Batch(range(30), tmp_path, warm).run() == {}


@pytest.mark.parametrize(
    ("mutant", "condition", "fault"),
    [
        ("discard-siblings", has_slow_sibling, "a sibling's error repeated a call"),
        ("pass-over-calls", renames_a_called_tool, "a finished call ran again"),
        ("checkpoint-keys", is_restored, "a call has two keys"),
        ("resume-other-work", skips_an_argument, "two calls share a key"),
        ("resume-other-work", skips_a_context, "a customer got the results of another"),
    ],
)
def test_an_undone_rule_is_noticed(mutant, condition, fault, warm, tmp_path):
    """The checker reports the fault that the rule prevents."""
    broken = Batch(seeds_where(condition, tmp_path), tmp_path, warm, mutant).run()
    assert any(fault in faults for faults in broken.values()), broken
