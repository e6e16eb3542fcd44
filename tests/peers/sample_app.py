"""An app that passes its health check and has metrics. It answers other requests with 500 if FAIL is set, and never if HANG is."""

import http.server
import os
import sys


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if "HANG" in os.environ and self.path not in ("/health", "/metrics"):
            self.rfile.read()
            return
        fails = "FAIL" in os.environ and self.path not in ("/health", "/metrics")
        body = b"sample_answer 42\n"
        self.send_response(500 if fails else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


print("listening on", os.environ["PORT0"], flush=True)
print("ERROR no cache; continuing without", file=sys.stderr, flush=True)
server = http.server.ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT0"])), Handler)
server.timeout = 1
# Tasks outlive their agent, so this one ends with the directory of the test.
sandbox = os.getcwd()
while os.path.isdir(sandbox):
    server.handle_request()
