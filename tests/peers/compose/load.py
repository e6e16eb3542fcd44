"""Visits the shop of examples/compose and places orders until SIGTERM: load.py HOST:PORT...

Prints the item of each order. No request is repeated, and the exit code is 1 if one has failed.
"""

import itertools
import os
import signal
import sys
import threading
from http.client import HTTPConnection, HTTPException

stopped = threading.Event()
answered: list[str] = []
failed: list[str] = []


def visit(client: int, address: str) -> None:
    connection = HTTPConnection(address, timeout=60)
    for number in itertools.count():
        item = f"{os.getpid()}-{client}-{number}"
        for method, path, body in (("GET", "/", None), ("POST", "/orders", item)):
            try:
                connection.request(method, path, body)
                response = connection.getresponse()
                text = response.read().decode()
                if response.status != 200:
                    raise HTTPException(f"{response.status} {text}")
                answered.append(path)
                if body:
                    os.write(1, f"{item}\n".encode())
            except (OSError, HTTPException) as error:
                failed.append(f"{method} {address}{path}: {error!r}")
                connection.close()
        if stopped.wait(0.1):
            return


signal.signal(signal.SIGTERM, lambda *_: stopped.set())
clients = [threading.Thread(target=visit, args=client) for client in enumerate(sys.argv[1:] * 2)]
for thread in clients:
    thread.start()
for thread in clients:
    thread.join()
print(*failed[:10], f"{len(failed)} of {len(answered) + len(failed)} requests have failed", sep="\n", file=sys.stderr)
sys.exit(bool(failed))
