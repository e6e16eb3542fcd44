"""The routes of the storefront. A user is only a name in the request; a real shop would have a login."""

import hmac
import json
import re
import sys
import urllib.parse
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from typing import NamedTuple

import page
from carts import Carts, totals
from cluster import Cluster, get_json, request

_NAME = "[a-z0-9-]{1,64}"
_BODY_BYTES_MAX = 4096


class Response(NamedTuple):
    status: int
    text: str
    content_type: str = "text/plain"
    location: str | None = None


class BadRequest(Exception):
    pass


def _field(form: dict[str, str], name: str, pattern: str = _NAME, default: str = "") -> str:
    value = form.get(name, default)
    if not re.fullmatch(pattern, value):
        raise BadRequest(f"{name} must match {pattern}")
    return value


def _json(value: object) -> Response:
    return Response(200, json.dumps(value) + "\n", "application/json")


@dataclass
class Shop:
    carts: Carts
    cluster: Cluster
    datacenter: str
    orders_url: str
    catalog_url: str
    replication_token: str

    def route(self, method: str, path: str, form: dict[str, str], authorization: str) -> Response:
        user = _field(form, "user", default="guest")
        match method, *path[1:].split("/"):
            case "GET", "health":
                return Response(200, "ok\n")
            case "GET", "":
                cart, shows_sold = totals(self.carts.lines(user)), self.cluster.is_on("show-sold", user)
                return Response(200, page.render(user, self._products(), cart, shows_sold, self.datacenter), "text/html")
            case "GET", "cart":
                return _json(totals(self.carts.lines(user)))
            case "POST", "cart", "add":
                product = _field(form, "product")
                if all(known["id"] != product for known in self._products()):
                    raise BadRequest(f"unknown product {product}")
                self.carts.add(user, product, int(_field(form, "quantity", "[1-9][0-9]?", default="1")))
                return self._back_to_page(user)
            case "POST", "cart", "remove":
                product = _field(form, "product")
                self.carts.remove(user, [line for line in self.carts.lines(user) if line.product == product])
                return self._back_to_page(user)
            case "POST", "orders":
                return self._order(user, _field(form, "id"))
            case "GET", "orders", order if re.fullmatch(_NAME, order):
                return Response(*request(self.catalog_url, "GET", f"/orders/{order}"))
            case "GET", "changes" if hmac.compare_digest(authorization.encode(), f"Bearer {self.replication_token}".encode()):
                return _json(self.carts.changes_after(_field(form, "after", r"\d{1,15}-\d{1,15}")))
        return Response(404, "not found\n")

    def _products(self) -> list[page.Product]:
        products: list[page.Product] = get_json(self.catalog_url, "/products")
        return products

    def _back_to_page(self, user: str) -> Response:
        return _json(totals(self.carts.lines(user)))._replace(status=303, location=f"/?user={user}")

    def _order(self, user: str, order: str) -> Response:
        lines = self.carts.lines(user)
        if not lines:
            return Response(409, "the cart is empty\n")
        body = urllib.parse.urlencode({"customer": user, **totals(lines)})
        status, text = request(self.orders_url, "PUT", f"/orders/{order}", body)
        if status < 300:
            self.carts.remove(user, lines)
        return Response(status, text)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    shop: Shop

    def do_GET(self) -> None:
        self._serve(self.path.partition("?")[2])

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or int(length) > _BODY_BYTES_MAX:
            self.send_error(400, f"expected a Content-Length of at most {_BODY_BYTES_MAX}")
            return
        self._serve(self.rfile.read(int(length)).decode(errors="replace"))

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """platformd counts the requests."""

    def respond(self, response: Response) -> None:
        body = response.text.encode()
        self.send_response(response.status)
        self.send_header("Content-Type", f"{response.content_type}; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        if response.location:
            self.send_header("Location", response.location)
        self.end_headers()
        self.wfile.write(body)

    def _serve(self, form: str) -> None:
        path = self.path.partition("?")[0]
        try:
            fields = dict(urllib.parse.parse_qsl(form))
            response = self.shop.route(self.command, path, fields, self.headers.get("Authorization", ""))
        except BadRequest as error:
            response = Response(400, f"{error}\n")
        except OSError as error:
            print(f"request failed: {error}", file=sys.stderr)
            response = Response(503, "the shop is unavailable\n")
        self.respond(response)
