"""The previous release's manual works with today's code, or the changelog has the upgrade step.

A failure is a regression, unless users gain from the break: then list it in ``manual/breaks.py``.
``tests/ext/manual`` checks the parts that need other libraries.
"""

import pytest

from tests.docs.blocks import DOCS
from tests.released.manual.archive import cases, comparable, manual_of, released_output
from tests.released.manual.breaks import BREAKS, works
from tests.released.manual.mentions import command_faults, commands_in, name_faults
from tests.released.releases import SUPPORTED

pytestmark = [pytest.mark.long, pytest.mark.processes]


@pytest.mark.parametrize(("page", "version"), cases(lambda it: it.programs(integrations=False)))
def test_the_program_of_a_page_prints_the_same(version, page, tmp_path):
    """The page's ``python`` blocks run as one program, and print what they did in the release."""
    with works(version, "program", page):
        printed = manual_of(version).run_program(page, tmp_path)
        assert comparable(printed) == released_output(version, page)


@pytest.mark.parametrize(("file", "version"), cases(lambda it: it.tests(integrations=False)))
def test_the_examples_pass_the_tests_of_the_release(version, file, tmp_path):
    """They run the scripts and servers of the README, the tutorial and ``docs/examples``."""
    with works(version, "tests", file):
        manual_of(version).run_tests(file, tmp_path)


@pytest.mark.parametrize("version", SUPPORTED)
def test_commands_and_names_still_exist(version):
    """Each command of a page still parses, and each name exists and takes the same keywords."""
    manual = manual_of(version)
    texts = {page: (manual.root / page).read_text() for page in manual.pages()}
    assert sum(len(commands_in(text)) for text in texts.values()) > 200
    for page, text in texts.items():
        with works(version, "mentions", page):
            faults = [*command_faults(text), *name_faults(text)]
            assert not faults, "\n".join([page, *faults])


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("`flowactor stats`", "No such command"),
        ("`flowactor queues stop mails`", "No such command"),
        ("```sh\nflowactor node --app a:b \\\n  --boot  # start\n```", "No such option"),
        ("```console\n$ flowactor show a b\n```", "too many arguments"),
        ("`python manage.py flowactor retry a --keys lose`", "'lose' is not one of"),
        ("`fa.sync.Nod`", "Nod"),
        ('`fa.Queue("a", rate=fa.Rate(1, every=2))`', "'every'"),
    ],
)
def test_a_broken_mention_is_found(text, fault):
    """The check of commands and names can fail."""
    [found] = [*command_faults(text), *name_faults(text)]
    assert fault in found


def test_each_break_has_its_upgrade_step():
    """The step is in the changelog, above the section of the release whose program breaks."""
    changelog = " ".join((DOCS / "changelog.md").read_text().split())
    for (version, check, part), listed in BREAKS.items():
        assert version in SUPPORTED, "delete the breaks of a release that is no longer supported"
        assert check in {"program", "tests", "mentions", "fragments", "types", "example"}
        assert (manual_of(version).root / part).exists()
        later_sections, heading, _ = changelog.partition(f" ## {version} ")
        assert heading
        assert listed.step in later_sections
