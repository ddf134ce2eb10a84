"""Bootstrap: which nodes may take part while a cluster is founded, and afterwards."""

from itertools import combinations

import pytest
from attrs import evolve

from flowactor.cluster.bootstrap import Bootstrap, new_cluster_identity
from flowactor.errors import ConfigurationError
from flowactor.transport.hello import PEER, Hello

ADDRESSES = ("a:1", "b:1", "c:1")
FIVE = ("a:1", "b:1", "c:1", "d:1", "e:1")


class Founder:
    """A founder: its stored directories, and its current process."""

    def __init__(self, number, disk, addresses=ADDRESSES):
        self.membership = new_cluster_identity(addresses[number - 1], addresses, disk)
        self.kept = {}
        self.full = False
        self.start()

    def start(self):
        membership = self.membership
        if self.kept:
            membership = evolve(membership, disks=dict(self.kept))
        self.founding = Bootstrap(membership, self.keep)

    def keep(self, disks):
        if not self.full:
            self.kept.update(disks)
        return not self.full

    @property
    def takes_part(self):
        return self.founding.done.done

    def hello(self):
        return Hello(
            node=self.membership.node,
            role=PEER,
            disk=self.membership.disk,
            founding=self.founding.digest,
        )


def meet(a, b):
    """Let two founders exchange hellos, as a connection does. Return both refusals."""
    from_a, from_b = a.hello(), b.hello()
    refusals = a.founding.check_hello(from_b), b.founding.check_hello(from_a)
    if refusals == (None, None):
        a.founding.on_greeted(from_b)
        b.founding.on_greeted(from_a)
    return refusals


@pytest.fixture
def founders():
    return [Founder(number, f"disk{number}") for number in (1, 2, 3)]


def test_founder_waits_for_all_others(founders):
    """Two of three are a majority, but take part only after they have met the third."""
    a, b, c = founders
    assert meet(a, b) == (None, None)
    assert not a.takes_part
    assert meet(a, c) == (None, None)
    assert (a.takes_part, b.takes_part, c.takes_part) == (True, False, False)
    assert meet(b, c) == (None, None)
    assert b.takes_part
    assert c.takes_part
    assert a.kept == b.kept == c.kept == {1: "disk1", 2: "disk2", 3: "disk3"}


def test_founding_survives_a_restart(founders):
    """A restart before the founding forgets which founders were met. A restart after it keeps their
    directories.
    """
    a, b, c = founders
    meet(a, b)
    a.start()
    meet(a, c)
    assert not a.takes_part
    meet(a, b)
    assert a.takes_part
    a.start()
    assert a.takes_part


def test_lost_directory_is_refused(founders):
    """A founder with a new directory is refused by all others, even after they restart."""
    a, b, c = founders
    for pair in ((a, b), (a, c), (b, c)):
        meet(*pair)
    wiped = Founder(2, "other")
    for knows in (a, c):
        refusal, _ = meet(knows, wiped)
        assert "different data directory" in refusal
    assert not wiped.takes_part
    for knows in (a, c):
        knows.start()
        assert meet(knows, wiped)[0]


def test_two_lost_directories_found_no_cluster(founders):
    """Two founders that lost their directories need the third one, which refuses both."""
    a, b, c = founders
    for pair in ((a, b), (a, c), (b, c)):
        meet(*pair)
    first, second = Founder(1, "x"), Founder(2, "y")
    assert meet(first, second) == (None, None)
    assert meet(c, first)[0]
    assert meet(c, second)[0]
    assert not first.takes_part
    assert not second.takes_part


def test_directory_lost_during_founding(founders):
    """Node 3 has recorded a directory of node 2, which is then lost. Node 1 restarts and meets the
    new directory first. It learns from node 3 that there was another one, and does not take part.
    """
    a, b, c = founders
    for pair in ((a, b), (b, c), (a, c)):
        meet(*pair)
    a.kept.clear()  # it crashed before that was durable
    a.start()
    assert not a.takes_part
    wiped = Founder(2, "other")
    assert meet(a, wiped) == (None, None)
    meet(a, c)
    assert not a.takes_part
    a.start()
    meet(a, c)
    meet(a, wiped)
    assert not a.takes_part


@pytest.fixture
def late():
    """Five founders. The first three have met all others, and the fourth has not met the fifth."""
    five = [Founder(number, f"disk{number}", FIVE) for number in (1, 2, 3, 4, 5)]
    for a, b in combinations(five, 2):
        if (a, b) != (five[3], five[4]):
            meet(a, b)
    assert [founder.takes_part for founder in five] == [True, True, True, False, False]
    return five


def tell(teller, founder):
    """Report the directories that ``teller`` has stored, as peer discovery does."""
    founder.founding.on_report(teller.membership.node, dict(teller.kept))


def test_late_founder_follows_a_majority(late):
    """It takes part once more than half of the others do and report the same directories. From then
    on it refuses any other directory of the founder that it never met.
    """
    *taking_part, fourth, _ = late
    for known, founder in enumerate(taking_part):
        assert not fourth.takes_part
        tell(founder, fourth)
        tell(founder, fourth)  # it asks again and again
        assert fourth.takes_part is (known == 2)
    assert fourth.kept == taking_part[0].kept
    assert fourth.founding.digest == taking_part[0].founding.digest
    assert "different data directory" in meet(fourth, Founder(5, "other", FIVE))[0]
    fourth.start()
    assert fourth.takes_part


def test_waiting_founder_reports_nothing(late):
    """A founder that has not met all others has stored no directories."""
    first, second, _, fourth, fifth = late
    for founder in (first, second, fifth):
        tell(founder, fourth)
    assert not fourth.takes_part


def test_reports_do_not_admit_a_lost_directory(late):
    """A founder with a new directory cannot use the reports, as they contain its old one."""
    *taking_part, _, _ = late
    wiped = Founder(4, "other", FIVE)
    for founder in taking_part:
        tell(founder, wiped)
    assert not wiped.takes_part


def test_late_founder_corrects_a_directory(late):
    """After a restart it meets the fifth founder with a new directory, and learns the right one
    from the reports.
    """
    *taking_part, fourth, _ = late
    fourth.start()
    meet(fourth, Founder(5, "other", FIVE))
    for founder in taking_part:
        meet(fourth, founder)
    assert not fourth.takes_part
    for founder in taking_part:
        tell(founder, fourth)
    assert fourth.kept == taking_part[0].kept
    assert all(meet(fourth, founder) == (None, None) for founder in taking_part)


def test_different_reports_do_not_add_up(late):
    """One of three reports has another directory of the fifth founder."""
    first, second, third, fourth, _ = late
    third.kept[5] = "other"
    for founder in (first, second, third):
        tell(founder, fourth)
    assert not fourth.takes_part


def test_single_founder_takes_part_at_once():
    """A cluster of one node is founded when its node starts."""
    kept = {}

    def keep(disks):
        kept.update(disks)
        return True

    founding = Bootstrap(new_cluster_identity("a:1", (), "disk"), keep)
    assert founding.done.done
    assert kept == {1: "disk"}


def test_full_disk_delays_the_founding(founders):
    """A founder that cannot store the directories does not take part, and tries again."""
    a, b, c = founders
    a.full = True
    meet(a, b), meet(a, c)
    assert not a.takes_part
    assert a.kept == {}
    a.full = False
    a.founding.try_to_finish()
    assert a.takes_part
    assert a.kept == {1: "disk1", 2: "disk2", 3: "disk3"}


def test_refused_founders_found_no_second_cluster(founders):
    """Two founders lost their directories. A third one refuses both, although it cannot tell the
    original directories any more, as one founder has left.
    """
    a, b, c = founders
    for pair in ((a, b), (a, c), (b, c)):
        meet(*pair)
    del b.kept[3]
    b.start()
    assert b.hello().founding == ""
    first, third = Founder(1, "x"), Founder(3, "y")
    assert meet(first, third) == (None, None)
    assert meet(first, b)[1]
    b.founding.add_disks({3: "disk3"})
    assert meet(third, b)[1]
    assert not first.takes_part
    assert not third.takes_part


def test_founder_restarts_after_another_has_left(founders):
    """A founder of an existing cluster starts alone, and the remaining ones accept it."""
    a, b, c = founders
    meet(a, b), meet(a, c), meet(b, c)
    for founder in (a, b):
        del founder.kept[3]
    a.start()
    assert a.takes_part
    assert meet(a, b) == (None, None)
    b.start()
    assert meet(a, b) == (None, None)


def test_cluster_id_of_a_single_founder():
    """The same command with an empty directory founds another cluster. Several founders agree on
    the id, whatever their directories are.
    """
    lone = [
        new_cluster_identity("a:1", peers, disk).cluster
        for peers in ((), ("a:1",))
        for disk in ("x", "y")
    ]
    assert len(set(lone)) == 2
    assert lone[:2] == lone[2:]
    assert len({new_cluster_identity(own, ADDRESSES, own).cluster for own in ADDRESSES}) == 1


@pytest.mark.parametrize("address", ["0.0.0.0:7400", "[::]:7400", ":7400", "a:0"])
def test_others_must_be_able_to_connect(address):
    """``0.0.0.0`` is this machine for each node, so a node needs an address to advertise."""
    with pytest.raises(ConfigurationError, match="other nodes cannot connect to"):
        new_cluster_identity(address, (), "disk")


def test_lost_founder_founds_no_second_cluster(founders):
    """With an empty directory it never takes part, whether it meets the others before or after
    their restart, or not at all.
    """
    a, b, c = founders
    for pair in ((a, b), (a, c), (b, c)):
        meet(*pair)
    twin = Founder(1, "other")
    assert twin.membership.cluster == a.membership.cluster
    assert not twin.takes_part
    for knows in (b, c):
        knows.start()
        assert meet(knows, twin)[0]
        assert not twin.takes_part
    twin.start()
    assert not twin.takes_part
