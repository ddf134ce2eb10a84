"""A class whose methods are generated on first use behaves like any other attrs class."""

import copy
import inspect
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar

import attrs
import pytest

from flowactor._support.lazy_classes import LazyDecorator, frozen
from flowactor._support.lazy_names import import_everything


def define_with(decorator):
    @decorator
    class Order:
        kind: ClassVar[str] = "order"
        number: int
        lines: tuple = attrs.Factory(tuple)
        _secret: str = attrs.field(default="", repr=False, eq=False, converter=str)

    return Order


def matched(cls):
    match cls(7):
        case cls(number):
            return number


def subclassed(cls):
    @attrs.frozen
    class Gift(cls):
        note: str = ""

    return repr(Gift(1, note="hello"))


def assigned(cls):
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        object.__new__(cls).number = 1


def unpickled(cls):
    order = object.__new__(cls)
    order.__setstate__({"number": 1, "lines": (), "_secret": ""})
    return repr(order)


FIRST_USES = {
    "repr": lambda cls: repr(cls(1, secret=2)),
    "equality": lambda cls: (cls(1) == cls(1, secret="x"), cls(1) != cls(2), cls(1) == (1, ())),
    "hash": lambda cls: hash(cls(1)),
    "fields": lambda cls: [(field.name, field.type) for field in attrs.fields(cls)],
    "signature": lambda cls: str(inspect.signature(cls)),
    "copy": lambda cls: repr(copy.deepcopy(attrs.evolve(cls(1), number=2))),
    "slots": lambda cls: (cls.__slots__, cls.kind, weakref.ref(cls(1))()),
    "match": matched,
    "subclass": subclassed,
    "assignment": assigned,
    "unpickling": unpickled,
}


@pytest.mark.parametrize("use", FIRST_USES.values(), ids=FIRST_USES)
def test_any_use_can_be_the_first(use):
    """Its result is the same as with ``attrs.frozen``."""
    assert use(define_with(frozen)) == use(define_with(attrs.frozen))


def test_attrs_is_called_once_and_only_when_the_class_is_used():
    """Checking an object's type is not a use."""
    seen = []
    cls = define_with(LazyDecorator(lambda cls: seen.append(cls.__name__) or attrs.frozen(cls)))
    assert not isinstance(1, cls)
    assert "Order" not in seen
    assert {cls(1), cls(1)} == {cls(1)}
    assert seen.count("Order") == 1


def test_attrs_accepts_every_class_of_flowactor():
    """A mistake in a class does not show at import. Each field must also have a slot, and no
    method may use ``super()``, which would refer to attrs' copy of the class.
    """
    import_everything()
    classes = {
        value
        for name, module in list(sys.modules.items())
        if name.startswith("flowactor.")
        for value in vars(module).values()
        if type(value) is type and value.__module__ == name and value.__bases__ == (object,)
    }
    slotted = [cls for cls in classes if attrs.has(cls) and "__slots__" in vars(cls)]
    assert len(slotted) > 500
    for cls in slotted:
        assert attrs.fields_dict(cls).keys() <= set(cls.__slots__), cls
        for method in filter(inspect.isfunction, vars(cls).values()):
            cells = dict(zip(method.__code__.co_freevars, method.__closure__ or (), strict=True))
            assert "__class__" not in cells or cells["__class__"].cell_contents is cls, method


def test_two_threads_may_be_the_first_to_use_a_class():
    """Both are inside attrs at once, so they must not share the class that it changes."""
    both, given = threading.Barrier(2, timeout=30), set()

    def define(cls):
        if cls.__name__ == "Order":
            given.add(cls)
            both.wait()
        return attrs.frozen(cls)

    with ThreadPoolExecutor(2) as pool:
        orders = set(pool.map(define_with(LazyDecorator(define)), [1, 1]))
    assert (len(orders), len(given)) == (1, 2)
