"""A small client for Redis."""

import io
import socket
import threading
from collections.abc import Callable
from typing import Any


class Redis:
    """One connection. After an error, the client looks up the address again."""

    def __init__(self, lookup: Callable[[], tuple[str, int]], password: str) -> None:
        self._lookup = lookup
        self._password = password
        self._lock = threading.Lock()
        self._stream: io.BufferedRWPair | None = None

    def call(self, *command: str) -> Any:
        """The command must be safe to repeat: it is sent again if an idle connection turns out to be closed."""
        with self._lock:
            idle, self._stream = self._stream, None
            if idle is not None:
                try:
                    return self._exchange(idle, command)
                except OSError:
                    pass
            with socket.create_connection(self._lookup(), timeout=10) as connection:
                stream = connection.makefile("rwb")
            _send(stream, ("AUTH", self._password))
            _receive(stream)
            return self._exchange(stream, command)

    def _exchange(self, stream: io.BufferedRWPair, command: tuple[str, ...]) -> Any:
        _send(stream, command)
        reply = _receive(stream)
        self._stream = stream
        return reply


def _send(stream: io.BufferedRWPair, command: tuple[str, ...]) -> None:
    words = [word.encode() for word in command]
    stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
    stream.flush()


def _receive(stream: io.BufferedRWPair) -> Any:
    line = stream.readline().decode()
    match line[:1], line[1:].rstrip():
        case "$" | "*", "-1":
            return None
        case "+" | ":", text:
            return text
        case "$", length:
            data = stream.read(int(length) + 2)
            if len(data) == int(length) + 2:
                return data[:-2].decode()
        case "*", count:
            return [_receive(stream) for _ in range(int(count))]
        case "-", text:
            raise OSError(f"Redis replied {text}")
    raise ConnectionError("Redis closed the connection")
