"""A queue in which access keys take turns."""

from collections import OrderedDict


class KeyTurns[T]:
    """Holds the waiting items of each key, oldest first. A key without items is forgotten."""

    def __init__(self) -> None:
        self._items: OrderedDict[str, OrderedDict[T, None]] = OrderedDict()

    def __len__(self) -> int:
        """Return the number of keys."""
        return len(self._items)

    def __contains__(self, key: str) -> bool:
        return key in self._items

    def items_of(self, key: str) -> OrderedDict[T, None]:
        return self._items.get(key) or OrderedDict()

    def add(self, key: str, item: T) -> None:
        if key not in self._items:
            self._items[key] = OrderedDict()
        self._items[key][item] = None

    def remove(self, key: str, item: T) -> None:
        items = self._items[key]
        del items[item]
        if not items:
            del self._items[key]

    def next_key(self) -> str:
        """Return the key whose turn it is, and move it behind all others."""
        key = next(iter(self._items))
        self._items.move_to_end(key)
        return key
