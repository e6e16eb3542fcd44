"""The name server of a machine, on port 53 of the given address. Knows www.example.test, and prints each name."""

import socket
import socketserver
import struct
import sys
import threading

NO_SUCH_NAME = 3


def respond(query):
    """Returns None for silent.example.test."""
    labels, at = [], 12
    while query[at]:
        labels.append(query[at + 1 : at + 1 + query[at]].decode())
        at += 1 + query[at]
    name, question = ".".join(labels).lower(), query[12 : at + 5]
    print(name, flush=True)
    if name == "silent.example.test":
        return None
    is_known, is_address = name == "www.example.test", question[-4:-2] == b"\0\1"
    answers = int(is_known and is_address)
    record = struct.pack(">HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton("203.0.113.7")
    flags = 0x8180 if is_known else 0x8180 | NO_SUCH_NAME
    return query[:2] + struct.pack(">5H", flags, 1, answers, 0, 0) + question + record * answers


class Udp(socketserver.BaseRequestHandler):
    def handle(self):
        query, server = self.request
        if response := respond(query):
            server.sendto(response, self.client_address)


class Tcp(socketserver.StreamRequestHandler):
    def handle(self):
        (length,) = struct.unpack(">H", self.rfile.read(2))
        if response := respond(self.rfile.read(length)):
            self.wfile.write(struct.pack(">H", len(response)) + response)


address = (sys.argv[1], 53)
socketserver.TCPServer.allow_reuse_address = True
threading.Thread(target=socketserver.TCPServer(address, Tcp).serve_forever, daemon=True).start()
socketserver.UDPServer(address, Udp).serve_forever()
