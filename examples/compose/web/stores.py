"""Minimal clients for PostgreSQL and Redis, so that the example runs in the plain Python image. Each call has its own connection."""

import os
import socket
import struct
from urllib.parse import unquote, urlsplit

TIMEOUT_SECONDS = 40
DATABASE = urlsplit(os.environ["DATABASE_URL"])
REDIS = urlsplit(os.environ["REDIS_URL"])


def increment(key: str) -> int:
    with socket.create_connection((REDIS.hostname, REDIS.port or 6379), TIMEOUT_SECONDS) as connection:
        connection.sendall(f"INCR {key}\r\n".encode())
        reply = connection.makefile().readline()
    if not reply.startswith(":"):
        raise OSError(f"Redis replied {reply!r}")
    return int(reply[1:])


def query(statement: str, *values: str) -> list[list[str]]:
    """Runs one statement with the values for $1, $2 and so on, and returns its rows as text."""
    with socket.create_connection((DATABASE.hostname, DATABASE.port or 5432), TIMEOUT_SECONDS) as connection:
        login = f"user\0{DATABASE.username}\0database\0{DATABASE.path[1:]}\0\0"
        connection.sendall(_message(b"", struct.pack("!HH", 3, 0) + login.encode()))
        _read_until_ready(connection)
        parameters = b"".join(struct.pack("!I", len(value)) + value for value in map(str.encode, values))
        parse = _message(b"P", b"\0" + statement.encode() + bytes(3))
        bind = _message(b"B", bytes(4) + struct.pack("!H", len(values)) + parameters + bytes(2))
        execute, sync, terminate = _message(b"E", bytes(5)), _message(b"S", b""), _message(b"X", b"")
        connection.sendall(parse + bind + execute + sync + terminate)
        return _read_until_ready(connection)


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


def _read_until_ready(connection: socket.socket) -> list[list[str]]:
    rows = []
    with connection.makefile("rb") as stream:
        while len(header := stream.read(5)) == 5:
            kind, length = struct.unpack("!cI", header)
            body = stream.read(length - 4)
            if kind == b"R" and body != bytes(4):
                connection.sendall(_message(b"p", unquote(DATABASE.password or "").encode() + b"\0"))
            elif kind == b"D":
                rows.append(_columns(body[2:]))
            elif kind == b"E":
                raise OSError(next(field[1:].decode() for field in body.split(b"\0") if field.startswith(b"M")))
            elif kind == b"Z":
                return rows
    raise ConnectionError("PostgreSQL closed the connection")


def _columns(row: bytes) -> list[str]:
    columns = []
    while row:
        end = 4 + max(0, int.from_bytes(row[:4], "big", signed=True))
        columns.append(row[4:end].decode())
        row = row[end:]
    return columns
