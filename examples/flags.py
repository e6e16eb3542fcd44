"""Reads feature flags: python3 flags.py USER [http://[NAME:PASSWORD@]HOST:PORT]. Only needs the standard library."""
import base64
import hashlib
import json
import sys
import threading
import time
import urllib.parse
import urllib.request


class Flags:
    """All flags, read again every few seconds. If no master answers, the last ones stay."""

    def __init__(self, url, interval=10):
        credentials = urllib.parse.urlsplit(url).netloc.rpartition("@")[0]
        self.request = urllib.request.Request(url.replace(credentials + "@", "", 1) + "/v1/flags?stale=true")
        self.request.add_header("Authorization", b"Basic " + base64.b64encode(urllib.parse.unquote_to_bytes(credentials)))
        self.load()
        threading.Thread(target=self.keep_loading, args=(interval,), daemon=True).start()

    def load(self):
        with urllib.request.urlopen(self.request, timeout=5) as response:
            self.flags = json.load(response)["flags"]

    def keep_loading(self, interval):
        while True:
            time.sleep(interval)
            try:
                self.load()
            except (OSError, ValueError) as error:
                print("cannot read feature flags:", error, file=sys.stderr)

    def value(self, name, default):
        return self.flags[name]["value"] if name in self.flags else default

    def is_on(self, name, user):
        flag = self.flags.get(name, {"type": "bool", "value": False})
        if flag["type"] != "share":
            return flag["value"] is True
        digest = hashlib.sha256(f"{name}:{user}".encode()).digest()
        return int.from_bytes(digest[:4], "big") % 10_000 < flag["value"] * 100


if __name__ == "__main__":
    flags = Flags(sys.argv[2] if len(sys.argv) > 2 else "http://127.0.0.1:8080")
    for name in sorted(flags.flags):
        print(name, str(flags.is_on(name, sys.argv[1])).lower())
