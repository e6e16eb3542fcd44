"""Calls the benchmark's app with gRPC's own client until standard input is closed, and prints a line for each call.

Arguments: the authority's certificate in PEM, the host name, and the addresses of the proxies.
"""

import sys
import threading
import time

import grpc  # type: ignore[import-untyped]

PAUSE_SECONDS = 0.01
TIMEOUT_SECONDS = 30


def call_forever(authority: str, host: str, address: str) -> None:
    options = [("grpc.ssl_target_name_override", host), ("grpc.default_authority", host), ("grpc.enable_http_proxy", 0)]
    channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(authority.encode()), options)
    version = channel.unary_unary("/Bench/Version")
    while True:
        started_at = time.monotonic()
        try:
            reply: bytes = version(b"", timeout=TIMEOUT_SECONDS)
            line = f"{(time.monotonic() - started_at) * 1e6:.0f}" if reply.startswith(b"/web ") else repr(reply)
        except grpc.RpcError as error:
            line = f"{address}: {error.code()} {error.details()!r}"
        sys.stdout.write(f"{line}\n")
        sys.stdout.flush()
        time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    for proxy in sys.argv[3:]:
        threading.Thread(target=call_forever, args=(sys.argv[1], sys.argv[2], proxy), daemon=True).start()
    sys.stdin.read()
