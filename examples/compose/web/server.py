"""The shop's web server. `GET /` counts a visit, `POST /orders` stores an order, and `GET /orders` lists them."""

import os
import signal
import sys
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from stores import increment, query

ITEM_BYTES_MAX = 200


def front_page() -> str:
    return f"Visit {increment('visits')} to the shop, on Python {os.environ['PYTHON_VERSION']}\n"


def list_orders() -> str:
    return "".join(f"{number} {item}\n" for number, item in query("SELECT id, item FROM orders ORDER BY id"))


def add_order(item: str) -> str:
    [[number]] = query("INSERT INTO orders (item) VALUES ($1) RETURNING id", item)
    return f"Order {number}: {item}\n"


PAGES: dict[str, Callable[[], str]] = {"/": front_page, "/orders": list_orders, "/health": lambda: "ok\n"}


class Handler(BaseHTTPRequestHandler):
    timeout = 30

    def do_GET(self) -> None:
        if self.path in PAGES:
            self.respond(PAGES[self.path])
        else:
            self.send_error(404)

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if self.path != "/orders":
            self.send_error(404)
        elif not length.isdecimal() or not 0 < int(length) <= ITEM_BYTES_MAX:
            self.send_error(400, f"Send the name of an item, with at most {ITEM_BYTES_MAX} bytes")
        else:
            item = self.rfile.read(int(length)).decode(errors="replace")
            self.respond(lambda: add_order(item))

    def respond(self, page: Callable[[], str]) -> None:
        try:
            status, body = 200, page().encode()
        except OSError as error:
            status, body = 503, f"{error}\n".encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        if code != 200 or self.path != "/health":
            super().log_request(code, size)


# Process 1 of a container ignores TERM unless it has a handler.
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 8000), Handler).serve_forever()
