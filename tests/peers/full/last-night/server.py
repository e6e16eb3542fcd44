"""A shop with a slow search, an export that needs too much memory, and large uploads."""

import http.server
import os
import time


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path.startswith("/search"):
            time.sleep(2)
        if self.path == "/upload":
            with open("/uploads/video", "wb") as file:
                os.posix_fallocate(file.fileno(), 0, 350 << 20)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(os.environ["GREETING"].encode())

    def do_POST(self):
        print("loading all orders <img src=x>")
        self.wfile.write(b"x" * (2 << 30))

    def log_message(self, *_):
        pass


print("starting", os.environ["GREETING"])
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
