"""A webhook that appends each request to a file, as a line of JSON: receiver.py ADDRESS PORT FILE."""

import json
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.record({})

    def do_POST(self):
        if self.path == "/hangs":
            time.sleep(60)
            return
        self.record(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))

    def record(self, body):
        with open(sys.argv[3], "a") as file:
            file.write(json.dumps({"path": self.path, **body}) + "\n")
        self.send_response(204)
        self.end_headers()


ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
