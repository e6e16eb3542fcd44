"""What the storefront asks platformd: addresses by name, datacenters and feature flags."""

import hashlib
import http.client
import json
import random
from typing import Any


def request(address: str, method: str, path: str, body: str | None = None, token: str = "") -> tuple[int, str]:
    """Sends a request to http://HOST:PORT or https://HOST:PORT. Raises OSError if no response arrives."""
    scheme, _, host = address.partition("://")
    connection = (http.client.HTTPSConnection if scheme == "https" else http.client.HTTPConnection)(host, timeout=10)
    try:
        connection.request(method, path, body, {"Authorization": f"Bearer {token}"} if token else {})
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise OSError(f"{address}: {error}") from error
    finally:
        connection.close()


def get_json(address: str, path: str, token: str = "") -> Any:
    status, text = request(address, "GET", path, token=token)
    if status != 200:
        raise OSError(f"{address}{path}: {status} {text.strip()}")
    return json.loads(text)


class Cluster:
    def __init__(self, urls: list[str], token: str) -> None:
        self._urls = urls
        self._token = token
        self._flags: dict[str, Any] = {}

    def find(self, service: str, datacenter: str = "") -> tuple[str, int]:
        """Local names also resolve during an election. Remote ones fail at once while the link is down."""
        where = f"dc={datacenter}" if datacenter else "stale"
        instances = self._get(f"/v1/health/service/{service}?passing&{where}")
        if not instances:
            raise OSError(f"no instance of {service} is ready")
        chosen = random.choice(instances)["Service"]
        return chosen["Address"], chosen["Port"]

    def other_datacenters(self) -> list[str]:
        names: list[str] = self._get("/v1/catalog/datacenters")
        return names[1:]

    def load_flags(self) -> None:
        self._flags = self._get("/v1/flags?stale=true")["flags"]

    def is_on(self, name: str, user: str) -> bool:
        """Decides from the flags that were loaded last, so it works while no master answers."""
        flag = self._flags.get(name, {"type": "bool", "value": False})
        if flag["type"] != "share":
            return flag["value"] is True
        digest = hashlib.sha256(f"{name}:{user}".encode()).digest()
        return int.from_bytes(digest[:4], "big") % 10_000 < float(flag["value"]) * 100

    def _get(self, path: str) -> Any:
        for url in self._urls[:-1]:
            try:
                return get_json(url, path, self._token)
            except OSError:
                continue
        return get_json(self._urls[-1], path, self._token)
