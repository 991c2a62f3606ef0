"""What the agent uses of ``select``, and event descriptors."""

import errno
import select
from collections.abc import Sequence

from .process import Descriptor, get_process, wait
from .sockets import build_error


class EventDescriptor(Descriptor):
    count = 0

    def is_readable(self) -> bool:
        return self.count > 0


class Epoll:
    def __init__(self) -> None:
        self._watched: list[Descriptor] = []

    def register(self, number: int | Descriptor, mask: int = select.POLLIN) -> None:
        descriptor = get_process().get_descriptor(number)
        if descriptor in self._watched:
            raise build_error(errno.EEXIST)
        self._watched = [*(other for other in self._watched if not other.is_closed), descriptor]

    def unregister(self, number: int) -> None:
        self._watched = [descriptor for descriptor in self._watched if descriptor.number != number]

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> list[tuple[int, int]]:
        wait(self._list_readable, None if timeout is None or timeout < 0 else timeout)
        return self._list_readable()

    def _list_readable(self) -> list[tuple[int, int]]:
        return [(each.number, select.POLLIN) for each in self._watched if each.is_readable() and not each.is_closed]


class Poll(Epoll):
    """Its timeout is in milliseconds."""

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> list[tuple[int, int]]:
        return super().poll(None if timeout is None else timeout / 1000)


def select_readable(
    readers: Sequence[int | Descriptor], _writers: object, _errors: object, timeout: float | None = None
) -> tuple[list[int | Descriptor], list[int], list[int]]:
    numbers = {reader if isinstance(reader, int) else reader.fileno(): reader for reader in readers}
    poll = Epoll()
    for number in numbers:
        poll.register(number)
    return [numbers[number] for number, _mask in poll.poll(timeout)], [], []
