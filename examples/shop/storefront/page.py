"""The HTML of the shop."""

import uuid
from html import escape
from typing import TypedDict


class Product(TypedDict):
    id: str
    name: str
    cents: int
    sold: int


_PAGE = """<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Shop</title>
<style>
  :root {{ color-scheme: light dark }}
  body {{ font: 16px/1.5 system-ui; max-width: 32rem; margin: 2rem auto; padding: 0 1rem }}
  form {{ display: flex; justify-content: space-between; margin: .5rem 0 }}
</style>
<h1>Shop</h1>
{products}
<h2>Cart of {user}</h2>
{cart}
<p><small>Served by {datacenter}</small>
"""


def _form(action: str, text: str, button: str, **fields: str) -> str:
    hidden = "".join(f'<input type="hidden" name="{name}" value="{escape(value)}">' for name, value in fields.items())
    return f'<form method="post" action="{action}">{hidden}\n<span>{escape(text)}</span>\n<button>{button}</button></form>'


def render(user: str, products: list[Product], cart: dict[str, int], shows_sold: bool, datacenter: str) -> str:
    names = {product["id"]: product["name"] for product in products}
    offers = []
    for product in products:
        text = f"{product['name']}, ${product['cents'] / 100:.2f}" + (f", {product['sold']} sold" if shows_sold else "")
        offers.append(_form("/cart/add", text, "Add", user=user, product=product["id"]))
    lines = [
        _form("/cart/remove", f"{quantity} x {names.get(product, product)}", "Remove", user=user, product=product)
        for product, quantity in cart.items()
    ]
    # The id is part of the page, so that a form that is sent twice places one order.
    lines.append(_form("/orders", "", "Order", user=user, id=str(uuid.uuid4())) if cart else "<p>Empty")
    return _PAGE.format(products="\n".join(offers), user=escape(user), cart="\n".join(lines), datacenter=escape(datacenter))
