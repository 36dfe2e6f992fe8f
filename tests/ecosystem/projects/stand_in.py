"""Runs in a pod as a generic replacement for operators whose image is unavailable.

It allows every request that an admission webhook reviews, converts objects by changing their apiVersion, and acts as
an extension API server without resources. Like many operators, it puts a finalizer on every object of the project's
kinds, and removes the finalizers when the object is deleted.
"""

import http.client
import http.server
import json
import os
import signal
import ssl
import threading
import time

FINALIZER = "projects.test/stand-in"
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review["request"]
        response = {"uid": request["uid"]}
        if review["kind"] == "ConversionReview":
            version = {"apiVersion": request["desiredAPIVersion"]}
            response["convertedObjects"] = [{**item, **version} for item in request["objects"]]
            response["result"] = {"status": "Success"}
        else:
            response["allowed"] = True
        self.respond(200, {"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response})

    def do_GET(self):
        parts = self.path.split("?")[0].strip("/").split("/")
        if len(parts) == 3 and parts[0] == "apis":
            version = "/".join(parts[1:])
            self.respond(200, {"apiVersion": "v1", "kind": "APIResourceList", "groupVersion": version, "resources": []})
        else:
            self.respond(404, {"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": 404})

    def respond(self, status, body):
        data = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)


class Server(http.server.ThreadingHTTPServer):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)

    def finish_request(self, request, client_address):
        """Runs in the thread of a connection. Probes connect without a handshake."""
        try:
            with self.context.wrap_socket(request, server_side=True) as connection:
                super().finish_request(connection, client_address)
        except OSError as error:
            print(client_address, error)


def serve(port):
    Server.context.load_cert_chain("/stand-in/tls.crt", "/stand-in/tls.key")
    Server(("", port), Handler).serve_forever()


def request(method, path, body=None, content_type="application/json"):
    """Sends a request to the API server and returns the response, with its body still unread."""
    context = ssl.create_default_context(cafile=f"{ACCOUNT}/ca.crt")
    address = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    connection = http.client.HTTPSConnection(*address, context=context)
    with open(f"{ACCOUNT}/token") as token:
        headers = {"Authorization": f"Bearer {token.read()}", "Content-Type": content_type}
    connection.request(method, path, body, headers)
    return connection.getresponse()


def update_finalizers(root, plural, item):
    metadata = item["metadata"]
    finalizers = metadata.get("finalizers", [])
    if "deletionTimestamp" in metadata:
        # The garbage collector removes these two.
        desired = [name for name in finalizers if name in ("orphan", "foregroundDeletion")]
    else:
        desired = finalizers if FINALIZER in finalizers else [*finalizers, FINALIZER]
    if desired == finalizers:
        return
    namespace = f"/namespaces/{metadata['namespace']}" if "namespace" in metadata else ""
    patch = {"metadata": {"finalizers": desired, "resourceVersion": metadata["resourceVersion"]}}
    path = f"{root}{namespace}/{plural}/{metadata['name']}"
    response = request("PATCH", path, json.dumps(patch), "application/merge-patch+json")
    # After a conflict, the watch delivers the newer object.
    if response.status not in (200, 404, 409):
        print(path, response.read().decode())


def watch(root, plural):
    while True:
        try:
            response = request("GET", f"{root}/{plural}?watch=true")
            for line in response:
                event = json.loads(line)
                if event.get("type") in ("ADDED", "MODIFIED"):
                    update_finalizers(root, plural, event["object"])
                elif event.get("type") != "DELETED":
                    print(root, plural, line.decode())
        except (OSError, http.client.HTTPException, ValueError) as error:
            print(root, plural, error)
        time.sleep(1)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    for port in json.loads(os.environ["PORTS"]):
        threading.Thread(target=serve, args=[port]).start()
    for kind in json.loads(os.environ["KINDS"]):
        threading.Thread(target=watch, args=kind).start()
    threading.Event().wait()
