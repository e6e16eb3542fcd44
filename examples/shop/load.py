"""Places orders until it gets SIGINT or SIGTERM: load.py [ORDERS_PER_SECOND]. Repeats no request.

Prints the id of each order, and at the end the totals on standard error. Trusts the authority in CURL_CA_BUNDLE.
"""

import http.client
import os
import signal
import socket
import ssl
import sys
import threading
import time
import uuid

HOST, PORT = "shop.localhost", 8443
CUSTOMERS = 4

stop = threading.Event()
placed: list[str] = []
failures: list[str] = []


class Connection(http.client.HTTPConnection):
    def connect(self) -> None:
        """Unlike browsers and curl, not every resolver knows the names below localhost."""
        context = ssl.create_default_context(cafile=os.environ["CURL_CA_BUNDLE"])
        self.sock = context.wrap_socket(socket.create_connection(("127.0.0.1", PORT), 30), server_hostname=HOST)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)

    def post(self, path: str, form: str, expected: int) -> None:
        self.request("POST", path, form)
        response = self.getresponse()
        text = response.read().decode().strip()
        if response.status != expected:
            raise OSError(f"POST {path}: {response.status} {text}")


def shop(seconds_per_order: float) -> None:
    connection = Connection(HOST, PORT)
    due = time.monotonic()
    while not stop.wait(due - time.monotonic()):
        due = time.monotonic() + seconds_per_order
        order = str(uuid.uuid4())
        try:
            connection.post("/cart/add", f"user={order}&product=pot", 303)
            connection.post("/orders", f"user={order}&id={order}", 201)
            placed.append(order)
            os.write(sys.stdout.fileno(), f"{order}\n".encode())
        except (OSError, http.client.HTTPException) as error:
            failures.append(str(error))
            connection.close()


def main() -> int:
    rate = float(sys.argv[1]) if len(sys.argv) > 1 else 20
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: stop.set())
    customers = [threading.Thread(target=shop, args=(CUSTOMERS / rate,)) for _ in range(CUSTOMERS)]
    for customer in customers:
        customer.start()
    for customer in customers:
        customer.join()
    print(f"{len(placed)} orders placed, {len(failures)} failed", *sorted(set(failures)), sep="\n", file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
