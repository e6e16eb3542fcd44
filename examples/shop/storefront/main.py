"""The storefront: serves the page, keeps the carts, and merges those of other datacenters."""

import os
import sys
import threading
import time
from collections.abc import Callable
from http.server import ThreadingHTTPServer

from carts import Carts, Change
from cluster import Cluster, get_json
from resp import Redis
from web import Handler, Response, Shop


class Server(ThreadingHTTPServer):
    request_queue_size = 128


class MetricsHandler(Handler):
    def do_GET(self) -> None:
        lines = [f'shop_carts_merged_timestamp_seconds{{peer="{name}"}} {at}\n' for name, at in merged_at.copy().items()]
        self.respond(Response(200, "# TYPE shop_carts_merged_timestamp_seconds gauge\n" + "".join(lines)))


merged_at: dict[str, float] = {}


def merge_carts(shop: Shop) -> None:
    """Fetches what is new in each other datacenter. One that is unreachable does not hold up the rest."""
    failures = []
    for datacenter in shop.cluster.other_datacenters():
        try:
            host, port = shop.cluster.find("shop-storefront", datacenter)
            path = f"/changes?after={shop.carts.cursor(datacenter)}"
            changes = get_json(f"http://{host}:{port}", path, shop.replication_token)
            shop.carts.merge(datacenter, [Change(*change) for change in changes])
            merged_at[datacenter] = time.time()
        except OSError as error:
            failures.append(f"{datacenter}: {error}")
    if failures:
        raise OSError("; ".join(failures))


def repeat(name: str, step: Callable[[], None]) -> None:
    """Runs a step each second in the background, and logs when it begins or ceases to fail."""

    def run() -> None:
        was_failing = False
        while True:
            try:
                step()
                if was_failing:
                    print(f"{name} recovered")
                was_failing = False
            except (OSError, ValueError) as error:
                if not was_failing:
                    print(f"{name} failed: {error}", file=sys.stderr)
                was_failing = True
            time.sleep(1)

    threading.Thread(target=run, daemon=True).start()


def main() -> None:
    settings = os.environ
    cluster = Cluster(settings["PLATFORMD_MASTER_URLS"].split(","), settings.get("API_TOKEN", ""))
    Handler.shop = shop = Shop(
        carts=Carts(Redis(lambda: cluster.find("shop-carts-db"), settings["REDIS_PASSWORD"])),
        cluster=cluster,
        datacenter=settings["PLATFORMD_DATACENTER"],
        orders_url=f"http://{settings['HOST']}:{settings['ORDERS_PORT']}",
        catalog_url=f"http://{settings['HOST']}:{settings['CATALOG_PORT']}",
        replication_token=settings["REPLICATION_TOKEN"],
    )
    repeat("loading flags", cluster.load_flags)
    repeat("merging carts", lambda: merge_carts(shop))
    metrics = Server(("", int(settings["PORT_METRICS"])), MetricsHandler)
    threading.Thread(target=metrics.serve_forever, daemon=True).start()
    server = Server(("", int(settings["PORT_HTTP"])), Handler)
    print("started")
    server.serve_forever()


if __name__ == "__main__":
    main()
