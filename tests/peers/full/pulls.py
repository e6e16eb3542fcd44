"""Stands between an agent and its servers, to slow them down and to record requests. See pulls.sh.

Usage: pulls.py DIR PORT REGISTRY_PORT

* PORT forwards to the registry. Layers of images called `slow` trickle until the file DIR/fast exists, and images
  called `limited` get 429, and those called `failing` 503 for 6 s from their first request. It also serves the artifacts /stalled and /protected.
* DIR/engine.sock forwards to Docker, lists the requests in DIR/engine.requests, and names DIR/disk as Docker's directory.
"""

import base64
import contextlib
import http.client
import http.server
import json
import socket
import socketserver
import sys
import threading
import time
from pathlib import Path

DIR, PORT, REGISTRY_PORT = Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
CHUNK_BYTES = 64 << 10
FIRST_REQUESTS = {}


class Front(http.server.BaseHTTPRequestHandler):
    # containerd tries TLS first, and falls back to HTTP only if the refusal has a status line.
    default_request_version = "HTTP/1.0"

    def respond(self, status, headers, length):
        self.send_response(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(length))
        self.end_headers()

    def do_GET(self):
        if self.path == "/stalled":
            self.respond(200, [], 100)
            (DIR / "stalled").touch()
            self.rfile.read()
        elif self.path == "/protected":
            expected = "Basic " + base64.b64encode(b"ann:p@ss").decode()
            self.respond(200 if self.headers["Authorization"] == expected else 401, [], 0)
        elif "/failing/" in self.path and time.monotonic() < FIRST_REQUESTS.setdefault("failing", time.monotonic()) + 6:
            self.respond(503, [], 0)
        elif "/limited/" in self.path:
            body = json.dumps({"errors": [{"code": "TOOMANYREQUESTS", "message": "pull rate limit"}]}).encode()
            self.respond(429, [("Content-Type", "application/json")], len(body))
            self.wfile.write(body)
        else:
            self.forward()

    do_HEAD = do_GET

    def forward(self):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", REGISTRY_PORT)) as registry:
            registry.putrequest(self.command, self.path, skip_host=True, skip_accept_encoding=True)
            for name, value in self.headers.items():
                registry.putheader(name, value)
            registry.endheaders()
            response = registry.getresponse()
            body = response.read()
        self.respond(response.status, response.getheaders(), response.getheader("Content-Length", len(body)))
        for start in range(0, len(body), CHUNK_BYTES):
            self.wfile.write(body[start : start + CHUNK_BYTES])
            if "/slow/" in self.path and len(body) > 4 << 20 and not (DIR / "fast").exists():
                time.sleep(0.2)

    def log_message(self, *_):
        pass


def copy(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(CHUNK_BYTES):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


class Engine(socketserver.BaseRequestHandler):
    """The agent opens a connection for each request."""

    def handle(self):
        head = self.request.recv(CHUNK_BYTES)
        line = head.split(b"\r\n")[0].decode()
        with (DIR / "engine.requests").open("a") as requests:
            print(line, file=requests)
        with socket.socket(socket.AF_UNIX) as engine:
            engine.connect("/var/run/docker.sock")
            engine.sendall(head)
            if line.endswith("/info HTTP/1.1"):
                response = http.client.HTTPResponse(engine)
                response.begin()
                # Through containerd's socket, the agent would find the disk that really has the images.
                body = json.dumps({**json.load(response), "DockerRootDir": str(DIR / "disk"), "Containerd": None}).encode()
                self.request.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
                return
            threading.Thread(target=copy, args=(self.request, engine), daemon=True).start()
            copy(engine, self.request)


socketserver.ThreadingUnixStreamServer.request_queue_size = 128
engine_server = socketserver.ThreadingUnixStreamServer(str(DIR / "engine.sock"), Engine)
engine_server.daemon_threads = True
threading.Thread(target=engine_server.serve_forever, daemon=True).start()
http.server.ThreadingHTTPServer(("127.0.0.1", PORT), Front).serve_forever()
