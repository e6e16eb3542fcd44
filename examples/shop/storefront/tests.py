"""Tests against a Redis that "shop.sh test" starts. Each datacenter is one of its databases."""

import itertools
import os
import random
import unittest

import page
from carts import Carts, totals
from cluster import Cluster
from resp import Redis
from web import BadRequest, Shop


def empty_carts(database: int) -> Carts:
    redis = Redis(lambda: ("127.0.0.1", int(os.environ["TEST_REDIS_PORT"])), "test")
    redis.call("SELECT", str(database))
    redis.call("FLUSHDB")
    return Carts(redis)


class CartTests(unittest.TestCase):
    def setUp(self) -> None:
        self.copies = {f"dc{number}": empty_carts(number) for number in (1, 2, 3)}

    def pull(self, target: str, source: str) -> None:
        self.copies[target].merge(source, self.copies[source].changes_after(self.copies[target].cursor(source)))

    def converge(self) -> list[dict[str, int]]:
        for target, source in itertools.permutations(self.copies, 2):
            self.pull(target, source)
        return [totals(carts.lines("ann")) for carts in self.copies.values()]

    def test_keeps_line_that_was_added_during_a_removal(self) -> None:
        self.copies["dc1"].add("ann", "tea", 2)
        self.converge()
        self.copies["dc1"].remove("ann", self.copies["dc1"].lines("ann"))
        self.copies["dc2"].add("ann", "tea", 1)
        self.assertEqual(self.converge(), [{"tea": 1}] * 3)

    def test_restores_lost_copy_from_the_others(self) -> None:
        self.copies["dc1"].add("ann", "mug", 1)
        self.converge()
        self.copies["dc1"] = empty_carts(1)
        self.assertEqual(self.converge(), [{"mug": 1}] * 3)

    def test_converges_after_any_changes_and_merges(self) -> None:
        for seed in range(20):
            self.setUp()
            chance = random.Random(seed)
            added, removed = set(), set()
            for _ in range(40):
                here, there = chance.sample(sorted(self.copies), 2)
                carts = self.copies[here]
                match chance.randrange(3):
                    case 0:
                        carts.add("ann", chance.choice(["tea", "mug"]), chance.randint(1, 3))
                        added.update(carts.lines("ann"))
                    case 1:
                        lines = [line for line in carts.lines("ann") if line.product == "tea"]
                        carts.remove("ann", lines)
                        removed.update(lines)
                    case _:
                        self.pull(here, there)
            self.assertEqual(self.converge(), [totals(added - removed)] * 3, f"seed {seed}")


class WebTests(unittest.TestCase):
    def setUp(self) -> None:
        self.shop = Shop(empty_carts(1), Cluster([], ""), "dc1", "", "", "secret")

    def test_gives_changes_only_to_other_storefronts(self) -> None:
        statuses = [self.shop.route("GET", "/changes", {"after": "0-0"}, it).status for it in ("", "Bearer é", "Bearer secret")]
        self.assertEqual(statuses, [404, 404, 200])

    def test_rejects_invalid_names(self) -> None:
        with self.assertRaises(BadRequest):
            self.shop.route("GET", "/cart", {"user": "ann\r\nSet-Cookie: x"}, "")

    def test_shows_sales_only_with_the_flag(self) -> None:
        products = [page.Product(id="tea", name="<b>", cents=450, sold=7)]
        self.assertIn("&lt;b&gt;, $4.50, 7 sold<", page.render("ann", products, {}, True, "dc1"))
        self.assertIn("&lt;b&gt;, $4.50<", page.render("ann", products, {}, False, "dc1"))


if __name__ == "__main__":
    unittest.main()
