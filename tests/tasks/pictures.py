"""Plain functions, which other modules declare as tasks."""


def crop(width: int) -> int:
    return width - 1


def flip() -> None:
    pass
