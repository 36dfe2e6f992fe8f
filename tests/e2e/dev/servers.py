"""Servers for lab.sh. The arguments are `dns ADDRESS NAME...` or `proxy`."""

import select
import socket
import socketserver
import struct
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

OUTSIDE_HOST = "203.0.113.1"


class Dns(socketserver.BaseRequestHandler):
    """Answers A queries for the given names, and NXDOMAIN for other names."""

    def handle(self) -> None:
        query, connection = self.request
        labels, end = [], 12
        while query[end]:
            labels.append(query[end + 1 : end + 1 + query[end]].decode())
            end += query[end] + 1
        is_known = ".".join(labels) in sys.argv[3:]
        has_answer = is_known and query[end + 1 : end + 3] == b"\0\1"
        response = query[:2] + struct.pack("!5H", 0x8180 if is_known else 0x8183, 1, has_answer, 0, 0)
        response += query[12 : end + 5]
        if has_answer:
            response += struct.pack("!3HIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(OUTSIDE_HOST)
        connection.sendto(response, self.client_address)


class Proxy(BaseHTTPRequestHandler):
    """Connects every CONNECT request to the registry."""

    def do_CONNECT(self) -> None:
        with socket.create_connection((OUTSIDE_HOST, 443)) as registry:
            self.send_response(200)
            self.end_headers()
            peers = {registry: self.connection, self.connection: registry}
            while data := (source := select.select(peers, [], [])[0][0]).recv(65536):
                peers[source].sendall(data)


if sys.argv[1] == "dns":
    socketserver.UDPServer((sys.argv[2], 53), Dns).serve_forever()
else:
    ThreadingHTTPServer(("127.0.0.1", 3128), Proxy).serve_forever()
