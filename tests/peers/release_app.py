"""The apps of release.py. Arguments: `http PORT FAULT`, `grpc PORT FAULT` or `django PORT HOST`.

A request that hangs says so by creating the file that its path or message names.
"""

import http.server
import os
import pathlib
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

# Tasks outlive their agent, so they have a time limit for the case that the check fails.
LIFETIME_SECONDS = 600


def serve_http(port: int, fault: str) -> None:
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            behaviour = "none" if self.path == "/health" else fault
            if behaviour == "crash":
                os._exit(1)
            if behaviour == "hang":
                pathlib.Path(self.path).touch()
                self.rfile.read()
            if behaviour in ("hang", "close"):
                return
            self.send_response(500 if behaviour == "500" else 200)
            self.send_header("Content-Length", "100" if behaviour == "cut" else "2")
            self.end_headers()
            self.wfile.write(b"ok")

    # With the default of 5 waiting connections, a good version that falls behind would lose requests.
    http.server.ThreadingHTTPServer.request_queue_size = 1024
    http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler).serve_forever()


def serve_grpc(port: int, fault: str) -> None:
    import grpc

    def say(request: bytes, context: grpc.ServicerContext) -> bytes:
        if fault == "grpc-trailers":
            context.send_initial_metadata([])
        if fault == "grpc-hang":
            pathlib.Path(request.decode()).touch()
            while context.is_active():
                time.sleep(0.5)
        elif fault != "none":
            context.abort(grpc.StatusCode.INTERNAL, "broken")
        return request

    handler = grpc.method_handlers_generic_handler("Shop", {"Say": grpc.unary_unary_rpc_method_handler(say)})
    server = grpc.server(ThreadPoolExecutor(32), [handler])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


def serve_django(port: int, host: str) -> None:
    from wsgiref.simple_server import make_server

    from django.conf import settings
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse
    from django.urls import path

    class Urls:
        urlpatterns = (path("", lambda request: HttpResponse(request.get_host())),)

    settings.configure(ALLOWED_HOSTS=[host], ROOT_URLCONF=Urls, MIDDLEWARE=["django.middleware.common.CommonMiddleware"])
    make_server("127.0.0.1", port, get_wsgi_application()).serve_forever()


if __name__ == "__main__":
    limit = threading.Timer(LIFETIME_SECONDS, os._exit, [0])
    limit.daemon = True
    limit.start()
    {"http": serve_http, "grpc": serve_grpc, "django": serve_django}[sys.argv[1]](int(sys.argv[2]), sys.argv[3])
