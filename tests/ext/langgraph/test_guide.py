"""The workflow that waits for a person, as the page on LangGraph shows it."""

import runpy
from queue import SimpleQueue

from langgraph.graph import START, StateGraph
from langgraph.types import interrupt

import flowactor as fa
from flowactor.ext.langgraph import GraphThread, Saver, invoke
from tests.docs.blocks import BLOCK, DOCS


def test_a_repeated_answer_does_not_approve_the_next_question(tmp_path):
    """A person clicks twice to approve a small refund, and then refuses a large one."""
    answers, mails = [], SimpleQueue()

    def small(state):
        answers.append(interrupt("Refund 5?"))

    def large(state):
        answers.append(interrupt("Refund 5000?"))

    builder = StateGraph(dict).add_sequence([small, large]).add_edge(START, "small")
    graph = builder.compile(checkpointer=Saver())
    page = (DOCS / "integrations/langgraph.md").read_text()
    path = tmp_path / "example.py"
    path.write_text(BLOCK.search(page.partition("## Wait for a person\n")[2])[2])
    names = {"fa": fa, "graph": graph, "invoke": invoke, "print": mails.put}
    review = runpy.run_path(str(path), names, run_name=__name__ + "_example")["review"]

    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([review, GraphThread]), config) as node:
        run = node.client.start(review, "two refunds")
        first = mails.get().rpartition("/answer/")[2]
        assert node.client.resolve(first, "yes")
        second = mails.get().rpartition("/answer/")[2]
        assert not node.client.resolve(first, "yes")
        assert node.client.resolve(second, "no")
        run.result()
    assert answers == ["yes", "no"]
