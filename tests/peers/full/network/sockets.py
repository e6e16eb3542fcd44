"""A server on port 80 and its clients, which report what their sockets see."""

import os
import socket
import struct
import sys
import threading
import time


def serve(version, delay, *names):
    for name in names:
        socket.create_server((name, 0)).close()
    time.sleep(int(delay))
    listener = socket.create_server(("", 80))
    while True:
        threading.Thread(target=respond, args=(version, *listener.accept()), daemon=True).start()


def respond(version, connection, peer):
    with connection:
        request = read_all(connection)
        if request.isdigit():
            time.sleep(int(request))
        connection.sendall((peer[0] if request == "peer" else version).encode())
        if request == "reset":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def read_all(connection):
    return b"".join(iter(lambda: connection.recv(100), b"")).decode()


def ask(host, request="", port=80, timeout=90):
    try:
        with socket.create_connection((host, int(port)), int(timeout)) as connection:
            connection.sendall(request.encode())
            connection.shutdown(socket.SHUT_WR)
            return read_all(connection)
    except OSError as error:
        return type(error).__name__


def load(*hosts):
    """Runs until /tmp/load is deleted. Some requests to the first host outlast a drain that does not wait for them."""
    results, threads = [ask(host) for host in hosts], []
    open("/tmp/load", "w").close()
    while os.path.exists("/tmp/load"):
        for arguments in [(hosts[0], "9"), *zip(hosts)]:
            threads.append(threading.Thread(target=lambda it=arguments: results.append(ask(*it))))
            threads[-1].start()
        time.sleep(0.2)
    for thread in threads:
        thread.join()
    results += [ask(host) for host in hosts]
    return f"{sum(not it.isdigit() for it in results)} of {len(results)} lost, versions {' '.join(sorted(set(results)))}"


print({"serve": serve, "ask": ask, "load": load}[sys.argv[1]](*sys.argv[2:]))
