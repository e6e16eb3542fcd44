"""An HTTP proxy that ends TLS and passes requests to Pebble, unless a file in DIRECTORY says otherwise.

no-download  downloads of certificates get status 503
revoked      the next request for renewal information (RFC 9773) gets a window in the past

Arguments: PORT, Pebble's port, DIRECTORY, which also has pebble.pem.
"""

import http.client
import http.server
import json
import pathlib
import ssl
import sys

port, pebble, directory = int(sys.argv[1]), int(sys.argv[2]), pathlib.Path(sys.argv[3])
server_side = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
server_side.load_cert_chain(directory / "pebble.pem")
client_side = ssl.create_default_context(cafile=directory / "pebble.crt")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_CONNECT(self):
        self.send_response(200)
        self.end_headers()
        with server_side.wrap_socket(self.connection, server_side=True) as tunnel:
            Handler(tunnel, self.client_address, self.server)

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path.startswith("/certZ/") and (directory / "no-download").exists():
            return 503, [], b"<h1>Down for maintenance</h1>"
        if "renewalInfo" in self.path and (directory / "revoked").exists():
            (directory / "revoked").unlink()
            window = {"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"}
            return 200, [("Retry-After", "60")], json.dumps({"suggestedWindow": window}).encode()
        connection = http.client.HTTPSConnection("127.0.0.1", pebble, context=client_side)
        connection.request(self.command, self.path, body, dict(self.headers))
        response = connection.getresponse()
        body = response.read()
        if self.path == "/dir":
            # Pebble has it from version 2.6 on.
            body = json.dumps({"renewalInfo": f"https://127.0.0.1:{pebble}/renewalInfo", **json.loads(body)}).encode()
        headers = [it for it in response.getheaders() if it[0].lower() not in ("content-length", "transfer-encoding")]
        return response.status, headers, body

    def forward(self):
        status, headers, body = self.answer()
        self.send_response(status)
        for header in [*headers, ("Content-Length", len(body))]:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_POST = forward


http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler).serve_forever()
