"""Whatever a queue hears, it fills its slots, and always with a run that is next in line."""

from collections import Counter
from random import Random

import pytest

import flowactor as fa
from flowactor.library import QueueActor
from flowactor.machine.queues.policy import QueuePolicy


@pytest.mark.parametrize("keys", [[""], ["", "", "", "a"], ["", "a", "b"]], ids=len)
def test_generated_news_keep_the_limits_and_the_order(keys):
    """The oracle is a plain list of the waiting runs, so it has none of the policy's shortcuts."""
    waiting, running = {}, {}

    def eligible():
        counts = Counter(running.values())
        return [run for run, (key, _) in waiting.items() if not key or counts[key] < 2]

    for seed in range(20):
        rng = Random(seed)
        waiting.clear()
        running.clear()
        limit = rng.randint(1, 6)
        actor = QueueActor("q", fa.Queue("q", concurrency=limit, per_key=2))
        for turn in range(30):
            # Ends come first, so a run that finds no line may begin before later news is read.
            known = [*running, *list(waiting)[:1]]
            left = rng.sample(known, rng.randint(0, len(known)))
            news = [("left", "", run, 1, "", 0) for run in left]
            for run in left:
                running.pop(run, None)
                waiting.pop(run, None)
            had_line = bool(eligible())
            for number in range(rng.randint(0, 6 if had_line else 1)):
                waiting[run := f"{turn}-{number}"] = rng.choice(keys), rng.choice([0, 0, 1])
                news.append(("joined", "", run, 1, *waiting[run]))
            policy = QueuePolicy(actor, now_ns=1)
            policy.hear(news)
            for _, run, _, _ in policy.admissions:
                key, priority = waiting[run]
                assert priority == max(waiting[each][1] for each in eligible()), seed
                assert run == next(x for x in eligible() if waiting[x] == (key, priority)), seed
                running[run] = waiting.pop(run)[0]
            assert len(running) == limit or (len(running) < limit and not eligible()), seed
            assert (set(actor.running), set(actor.places)) == (set(running), set(waiting))
