"""Runs a stand-in behind every Service that the API server calls for a project."""

import base64
import json
import os
import subprocess
from pathlib import Path

from cluster import JSON_PATCH, eventually

PROGRAM = Path(__file__).with_name("stand_in.py")
IMAGE = os.environ.get("KYBERN_OPERATORS", "kybern.local/operators:1")
LABEL = "projects.test/stand-in"
RBAC = "rbac.authorization.k8s.io"
RESTRICTED = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


def client_configs(item):
    """Yields the JSON pointer and the value of each part of an object that names the Service of a webhook or an API."""
    spec = item.get("spec", {})
    if item["kind"] in ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"):
        for index, webhook in enumerate(item.get("webhooks") or []):
            yield f"/webhooks/{index}/clientConfig", webhook["clientConfig"]
    elif item["kind"] == "CustomResourceDefinition":
        if config := (spec.get("conversion", {}).get("webhook") or {}).get("clientConfig"):
            yield "/spec/conversion/webhook/clientConfig", config
    elif item["kind"] == "APIService" and spec.get("service"):
        yield "/spec", spec


def called_services(cluster, project):
    """Returns the ports that the API server calls on each Service, keyed by namespace and name."""
    found = {}
    for item in project.objects:
        for _, config in client_configs(item):
            if service := config.get("service"):
                key = service.get("namespace", cluster.namespace), service["name"]
                found.setdefault(key, set()).add(service.get("port", 443))
    return found


def target_ports(service, ports):
    """Returns the names or numbers of the pod ports to which a Service forwards the given ports."""
    return {port.get("targetPort", port["port"]) for port in service["spec"]["ports"] if port["port"] in ports}


def container_ports(targets):
    """Gives every named port a number."""
    numbers = {target for target in targets if isinstance(target, int)}
    free = (number for number in range(9443, 65536) if number not in numbers)
    named = [{"name": name, "containerPort": next(free)} for name in sorted(targets - numbers)]
    return [*named, *({"containerPort": number} for number in sorted(numbers))]


def certificate(directory, services):
    """Creates a certificate for Services, and returns it with its key."""
    files = [f"{directory}/tls.crt", f"{directory}/tls.key"]
    names = ",".join(f"DNS:{name}.{namespace}.svc" for namespace, name in services) or "DNS:stand-in"
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=stand-in"]
    command += ["-addext", f"subjectAltName={names}", "-out", files[0], "-keyout", files[1]]
    subprocess.run(command, check=True, capture_output=True)
    return [Path(file).read_text() for file in files]


class StandIns:
    """The stand-ins of a project."""

    def __init__(self, cluster, project, directory):
        self.cluster, self.problems = cluster, []
        service_ports = called_services(cluster, project)
        self.certificate, key = certificate(directory, service_ports)
        self.secret = {"tls.crt": self.certificate, "tls.key": key, "stand_in.py": PROGRAM.read_text()}
        self.binding = {"apiVersion": f"{RBAC}/v1", "kind": "ClusterRoleBinding",
            "metadata": {"name": f"stand-in-{project.name}"}, "subjects": [],
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "cluster-admin"}}
        kinds = []
        for definition in project.definitions():
            spec = definition["spec"]
            version = next(v["name"] for v in spec["versions"] if v["storage"])
            kinds.append([f"/apis/{spec['group']}/{version}", spec["names"]["plural"]])
        # Services of one operator usually select the same pods.
        pods, self.services, self.pods = {}, [], 0
        for (namespace, name), ports in service_ports.items():
            status, service = cluster.request("GET", f"/api/v1/namespaces/{namespace}/services/{name}")
            if status == 200 and service["spec"].get("selector"):
                selector = tuple(sorted(service["spec"]["selector"].items()))
                pods.setdefault((namespace, selector), set()).update(target_ports(service, ports))
                self.services.append((namespace, name))
        for (namespace, selector), targets in (pods or {(cluster.namespace, ()): set()}).items():
            self.start(namespace, dict(selector), container_ports(targets), kinds)
            kinds = []
        for namespace, name in self.services:
            if not eventually(lambda: self.is_ready(namespace, name)):
                self.problems.append(f"the stand-in of Service {namespace}/{name} does not become ready")
        self.inject_ca_bundle(project)

    def create(self, item):
        status, response = self.cluster.apply(item)
        if status >= 300:
            self.problems.append(f"stand-in: {response['message']}")
        return response

    def start(self, namespace, labels, ports, kinds):
        """Starts a pod that has the labels of an operator's pods."""
        name = f"stand-in-{self.pods}"
        self.pods += 1
        metadata = {"name": name, "namespace": namespace}
        account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}
        secret = self.create({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": self.secret})
        self.create(account)
        self.binding["subjects"].append({"kind": "ServiceAccount", "name": name, "namespace": namespace})
        self.create(self.binding)
        environment = {"PORTS": [port["containerPort"] for port in ports], "KINDS": kinds}
        container = {"name": "stand-in", "image": IMAGE, "command": ["python3.11", "/stand-in/stand_in.py"],
            "env": [{"name": name, "value": json.dumps(value)} for name, value in environment.items()],
            "ports": ports, "securityContext": RESTRICTED,
            "volumeMounts": [{"name": "stand-in", "mountPath": "/stand-in"}]}
        if ports:
            probe = {"tcpSocket": {"port": ports[0]["containerPort"]}, "periodSeconds": 1}
            container["readinessProbe"] = probe
        # A controller reference keeps the project's DaemonSets and ReplicaSets from adopting the pod.
        owner = {"apiVersion": "v1", "kind": "Secret", "name": name, "controller": True,
            "uid": secret.get("metadata", {}).get("uid", "")}
        self.create({"apiVersion": "v1", "kind": "Pod",
            "metadata": {**metadata, "labels": {**labels, LABEL: "true"}, "ownerReferences": [owner]},
            "spec": {"serviceAccountName": name, "containers": [container], "terminationGracePeriodSeconds": 5,
                "securityContext": {"runAsNonRoot": True, "runAsUser": 65532,
                    "seccompProfile": {"type": "RuntimeDefault"}},
                "volumes": [{"name": "stand-in", "secret": {"secretName": name}}]}})

    def is_ready(self, namespace, service):
        selector = f"labelSelector=kubernetes.io/service-name={service}"
        path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?{selector}"
        slices = self.cluster.request("GET", path)[1].get("items", [])
        return any(e["conditions"]["ready"] for s in slices for e in s.get("endpoints") or [])

    def inject_ca_bundle(self, project):
        """Puts the certificate into the objects that name the Services, as operators do themselves."""
        bundle = base64.b64encode(self.certificate.encode()).decode()
        for item in project.objects:
            if not any(client_configs(item)):
                continue
            path = self.cluster.path(item)
            status, live = self.cluster.request("GET", path)
            configs = client_configs(live) if status == 200 else []
            patch = [{"op": "add", "path": f"{at}/caBundle", "value": bundle} for at, c in configs if c.get("service")]
            if item["kind"] == "APIService":
                patch.append({"op": "add", "path": "/spec/insecureSkipTLSVerify", "value": False})
            status, response = self.cluster.request("PATCH", path, patch, JSON_PATCH)
            if status != 200:
                self.problems.append(f"caBundle of {item['kind']} {item['metadata']['name']}: {response['message']}")

    def remove(self):
        """Removes the objects that are not deleted along with the namespaces."""
        return self.cluster.delete([self.binding])
