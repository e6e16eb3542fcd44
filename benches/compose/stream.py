"""Without arguments, sends zeros to each client. With HOST and SECONDS, reads them and prints MiB per second."""

import contextlib
import socket
import sys
import time

MIB = 1 << 20


def serve() -> None:
    listener, zeros = socket.create_server(("", 80)), bytes(MIB)
    while True:
        with listener.accept()[0] as client, contextlib.suppress(ConnectionError):
            while True:
                client.sendall(zeros)


def measure(host: str, seconds: float) -> float:
    with socket.create_connection((host, 80)) as server:
        buffer, received, started = bytearray(MIB), 0, time.monotonic()
        while time.monotonic() < started + seconds:
            received += server.recv_into(buffer)
        return received / MIB / (time.monotonic() - started)


if len(sys.argv) > 1:
    print(measure(sys.argv[1], float(sys.argv[2])))
else:
    serve()
