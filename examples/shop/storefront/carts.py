"""Carts as observed-remove sets, a CRDT.

A cart is a set of entries that only grows. "+TAG:PRODUCT:QUANTITY" adds a line with a unique tag, and "-TAG" removes that
line. Two copies are merged by their union, so the order and the repetition of changes do not matter. A removal names only
the lines that its datacenter has seen: what another one adds at the same time stays.
"""

import secrets
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from resp import Redis

# The stream has each entry once, in the order in which this datacenter has learned of it.
_ADD = """
for i = 2, #ARGV do
    if redis.call('SADD', KEYS[1], ARGV[i]) == 1 then redis.call('XADD', KEYS[2], '*', 'user', ARGV[1], 'entry', ARGV[i]) end
end
"""


class Line(NamedTuple):
    tag: str
    product: str
    quantity: int


class Change(NamedTuple):
    cursor: str
    user: str
    entry: str


def totals(lines: Iterable[Line]) -> dict[str, int]:
    counts = Counter[str]()
    for line in lines:
        counts[line.product] += line.quantity
    return dict(sorted(counts.items()))


class Carts:
    """The copy of all carts in one datacenter."""

    def __init__(self, redis: Redis) -> None:
        self._redis = redis

    def lines(self, user: str) -> list[Line]:
        entries = set(self._redis.call("SMEMBERS", f"cart:{user}"))
        added = (entry[1:].split(":") for entry in entries if entry.startswith("+"))
        return [Line(tag, product, int(quantity)) for tag, product, quantity in added if f"-{tag}" not in entries]

    def add(self, user: str, product: str, quantity: int) -> None:
        self._insert(user, [f"+{secrets.token_hex(8)}:{product}:{quantity}"])

    def remove(self, user: str, lines: Iterable[Line]) -> None:
        self._insert(user, [f"-{line.tag}" for line in lines])

    def changes_after(self, cursor: str) -> list[Change]:
        entries = self._redis.call("XRANGE", "changes", f"({cursor}", "+", "COUNT", "1000")
        return [Change(position, fields[1], fields[3]) for position, fields in entries]

    def cursor(self, datacenter: str) -> str:
        """Up to where the changes of that datacenter are merged. It is lost together with the carts."""
        return self._redis.call("HGET", "cursors", datacenter) or "0-0"

    def merge(self, datacenter: str, changes: list[Change]) -> None:
        for change in changes:
            self._insert(change.user, [change.entry])
        if changes:
            self._redis.call("HSET", "cursors", datacenter, changes[-1].cursor)

    def _insert(self, user: str, entries: list[str]) -> None:
        self._redis.call("EVAL", _ADD, "2", f"cart:{user}", "changes", user, *entries)
