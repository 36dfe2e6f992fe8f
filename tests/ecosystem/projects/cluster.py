"""Access to the cluster in KUBECONFIG, through kubectl or through direct requests that return the full response."""

import base64
import http.client
import json
import os
import re
import ssl
import subprocess
import time
import urllib.parse

APPLY = "application/apply-patch+yaml"
JSON_PATCH = "application/json-patch+json"
WARNING = re.compile(r"$|Warning:|[IW]\d{4} ")


def eventually(check, seconds=60):
    """Returns the first true result of a check, or its last result after the timeout."""
    end = time.monotonic() + seconds
    while not (result := check()) and time.monotonic() < end:
        time.sleep(0.2)
    return result


class Cluster:
    def __init__(self, directory):
        """Keeps a copy of the kubeconfig in `directory`, because `use_namespace` modifies it."""
        self.program, self.kubeconfig = os.environ["KUBECTL"], f"{directory}/kubeconfig"
        view = [self.program, "config", "view", "--raw", "--flatten", "--minify", "--output=json"]
        self.config = json.loads(subprocess.run(view, check=True, capture_output=True).stdout)
        cluster, user = self.config["clusters"][0]["cluster"], self.config["users"][0]["user"]
        authority = base64.b64decode(cluster["certificate-authority-data"]).decode()
        context = ssl.create_default_context(cadata=authority)
        if "client-certificate-data" in user:
            files = []
            for key in ("client-certificate-data", "client-key-data"):
                files.append(f"{directory}/{key}")
                with open(files[-1], "wb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
                    file.write(base64.b64decode(user[key]))
            context.load_cert_chain(*files)
        self.headers = {"Accept": "application/json"}
        if "token" in user:
            self.headers["Authorization"] = f"Bearer {user['token']}"
        server = urllib.parse.urlsplit(cluster["server"])
        self.connection = http.client.HTTPSConnection(server.hostname, server.port or 443, context=context, timeout=60)
        self.resources = {}

    def use_namespace(self, name):
        """Sets the default namespace, as `kubectl config set-context --current` does."""
        self.namespace = name
        self.config["contexts"][0]["context"]["namespace"] = name
        with open(self.kubeconfig, "w", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            json.dump(self.config, file)

    def kubectl(self, *arguments):
        """Returns kubectl's output lines and its error lines, excluding warnings."""
        command = [self.program, f"--kubeconfig={self.kubeconfig}", *arguments]
        result = subprocess.run(command, capture_output=True, text=True)
        errors = [line for line in result.stderr.splitlines() if not WARNING.match(line)]
        return result.stdout.splitlines(), errors

    def request(self, method, path, body=None, content_type="application/json"):
        """Returns the status code and the decoded body of the response."""
        data = None if body is None else json.dumps(body)
        for attempt in range(5):
            try:
                self.connection.request(method, path, data, {**self.headers, "Content-Type": content_type})
                response = self.connection.getresponse()
                text = response.read()
            except (http.client.HTTPException, ConnectionError):
                # The server may close an idle connection at any time.
                self.connection.close()
                if attempt == 4:
                    raise
                continue
            if response.status != 429 or attempt == 4:
                is_json = response.headers.get_content_type() == "application/json"
                return response.status, json.loads(text) if is_json else {"message": text.decode().strip()}
            time.sleep(1)

    def resource(self, api_version, kind):
        """Returns the resource of a kind, or None if the cluster has no such kind."""
        if api_version not in self.resources:
            status, found = self.request("GET", self.root(api_version))
            resources = found["resources"] if status == 200 else []
            self.resources[api_version] = {r["kind"]: r for r in resources if "/" not in r["name"]}
        return self.resources[api_version].get(kind)

    @staticmethod
    def root(api_version):
        return f"/apis/{api_version}" if "/" in api_version else f"/api/{api_version}"

    def collection(self, item):
        """Returns the path to which an object is posted."""
        resource = self.resource(item["apiVersion"], item["kind"])
        namespace = item["metadata"].get("namespace", self.namespace)
        scope = f"/namespaces/{namespace}" if resource["namespaced"] else ""
        return f"{self.root(item['apiVersion'])}{scope}/{resource['name']}"

    def path(self, item):
        return f"{self.collection(item)}/{urllib.parse.quote(item['metadata']['name'], safe='')}"

    def exists(self, item):
        if not self.resource(item["apiVersion"], item["kind"]):
            return False
        return "name" in item["metadata"] and self.request("GET", self.path(item))[0] == 200

    def apply(self, item):
        """Applies an object, and returns the status code and the response."""
        query = "fieldManager=projects&fieldValidation=Strict"
        if "name" not in item["metadata"]:
            return self.request("POST", f"{self.collection(item)}?{query}", item)
        return self.request("PATCH", f"{self.path(item)}?{query}&force=true", item, APPLY)

    def delete(self, items):
        """Deletes objects and waits until they are gone. Returns those that still exist."""
        for item in items:
            self.request("DELETE", self.path(item), {"propagationPolicy": "Background"})
        return self.wait_until_gone(items)

    def wait_until_gone(self, items):
        """Returns the objects that still exist after the timeout."""
        remaining = list(items)

        def is_empty():
            remaining[:] = [item for item in remaining if self.exists(item)]
            return not remaining

        eventually(is_empty)
        return remaining
