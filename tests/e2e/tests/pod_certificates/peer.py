"""Both ends of a mutual TLS connection. Without arguments it is the server; with the server's address, the client."""

import socket
import ssl
import sys

PORT = 8443


def load_context(purpose: ssl.Purpose, key_type: str) -> ssl.SSLContext:
    """Reads the current files from the projected volume."""
    context = ssl.create_default_context(purpose, cafile="/tls/ca")
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(f"/tls/{key_type}")
    return context


def describe_peer(connection: ssl.SSLSocket) -> str:
    """Returns the peer's SPIFFE ID and the name of its CA."""
    certificate = connection.getpeercert()
    return f"{dict(certificate['subjectAltName'])['URI']} from {certificate['issuer'][0][0][1]}"


def serve() -> None:
    """Tells each client who it is."""
    listener = socket.create_server(("", PORT))
    while True:
        plain, _ = listener.accept()
        try:
            with load_context(ssl.Purpose.CLIENT_AUTH, "ECDSAP256").wrap_socket(plain, server_side=True) as connection:
                connection.sendall(describe_peer(connection).encode())
        except OSError as error:
            print(error)


def call(address: str, key_type: str) -> None:
    """Prints the identities of both ends."""
    plain = socket.create_connection((address, PORT), timeout=10)
    with load_context(ssl.Purpose.SERVER_AUTH, key_type).wrap_socket(plain, server_hostname="server") as connection:
        print(f"{connection.recv(1024).decode()} to {describe_peer(connection)}")


if len(sys.argv) == 1:
    serve()
for argument in sys.argv[2:]:
    call(sys.argv[1], argument)
