"""A client for the API server of a lab, with a watch on the pods of one namespace."""

import base64
import json
import ssl
import tempfile
import urllib.request
from http.client import HTTPResponse

from .lab import Lab


class Api:
    def __init__(self, lab: Lab, namespace: str) -> None:
        config = json.loads(lab.kubectl("config", "view", "--raw", "-o=json"))
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        self.server, self.namespace, self.base = cluster["server"], namespace, f"namespaces/{namespace}"
        self.headers = {"Content-Type": "application/json"}
        tls = ssl._create_unverified_context()
        if "token" in user:
            self.headers["Authorization"] = "Bearer " + user["token"]
        else:
            with tempfile.NamedTemporaryFile() as pem:
                pem.write(b"\n".join(base64.b64decode(user[f"client-{k}-data"]) for k in ("certificate", "key")))
                pem.flush()
                tls.load_cert_chain(pem.name)
        self.opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
        )
        self.statuses: dict[str, list[dict]] = {}
        self.deleted: set[str] = set()

    def open(self, path: str, body: dict | None = None, method: str | None = None) -> HTTPResponse:
        data = body and json.dumps(body).encode()
        url = self.server + (path if path.startswith("/") else f"/api/v1/{path}")
        headers = self.headers | ({"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {})
        return self.opener.open(urllib.request.Request(url, data, headers, method=method))

    def watch(self) -> None:
        for line in self.open(f"{self.base}/pods?watch=1&timeoutSeconds=86400"):
            event = json.loads(line)
            name = event["object"]["metadata"]["name"]
            # Other threads must never see an empty list.
            self.statuses[name] = [*self.statuses.get(name, []), event["object"]["status"]]
            if event["type"] == "DELETED":
                self.deleted.add(name)


def flatten(value: object, path: str = "") -> list[str]:
    """Returns a sorted line for each value in an object. List items go by their type or name."""
    if isinstance(value, list):
        value = {v.get("type", v.get("name", i)) if isinstance(v, dict) else i: v for i, v in enumerate(value)}
    if not isinstance(value, dict) or not value:
        return [] if value is None else [f"{path}={json.dumps(value)}"]
    return sorted(line for key, item in value.items() for line in flatten(item, f"{path}.{key}"))
