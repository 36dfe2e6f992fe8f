"""Lets Traefik serve a file's objects, hands them over to the proxy, and compares the responses of both.

A site may differ only if the dry run and `kybern doctor` name it. No request that Traefik refuses may reach a backend.
The variable TRUST lists the namespaces whose Middlewares all may use.
"""

import json
import os
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import stand_ins
import yaml
from exchange import CERTIFICATE, NODE, OWN_ADDRESS, Request, send
from stand_ins import new

HERE = Path(__file__).parent
KINDS = ["IngressRoute", "IngressRouteTCP", "IngressRouteUDP", "Middleware", "MiddlewareTCP", "ServersTransport"]
KINDS += ["ServersTransportTCP", "TLSOption", "TLSStore", "TraefikService"]
TRAEFIK_PORTS, PUBLIC_PORTS = (8000, 8443), (80, 443)
# As in k3s, but with a private entry point, and without verifying the stand-ins' certificate.
ARGUMENTS = [
    "--entryPoints.web.address=:8000",
    "--entryPoints.websecure.address=:8443",
    "--entryPoints.websecure.http.tls=true",
    "--entryPoints.lan.address=:8001",
    "--providers.kubernetescrd",
    "--providers.kubernetesingress",
    "--serversTransport.insecureSkipVerify=true",
    "--global.checkNewVersion=false",
    "--global.sendAnonymousUsage=false",
]
ADOPT = ["net", "adopt-traefik", *(f"--trust={name}" for name in os.environ.get("TRUST", "").split())]
SAME, CLOSED, NAMED = "answer as with Traefik", "are served by neither", "differ and are named"


def kubectl(objects: list[dict], *arguments: str) -> None:
    """Runs kubectl with these objects."""
    text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    command = [os.environ["KUBECTL"], *arguments, "-f", "-"]
    subprocess.run(command, input=text, text=True, check=True, stdout=subprocess.DEVNULL)


def kybern(*arguments: str, check: bool = False) -> str:
    """Returns the output of a command."""
    return subprocess.run([os.environ["KYBERN"], *arguments], text=True, check=check, stdout=subprocess.PIPE).stdout


def definition(kind: str) -> dict:
    """Returns a CustomResourceDefinition that accepts any content."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {"group": "traefik.io", "scope": "Namespaced", "names": {"kind": kind, "plural": f"{kind.lower()}s"}}
    spec["versions"] = [{"name": "v1alpha1", "served": True, "storage": True, "schema": schema}]
    return new("CustomResourceDefinition", f"/{kind.lower()}s.traefik.io", "apiextensions.k8s.io/v1", spec=spec)


def installation() -> list[dict]:
    """Returns Traefik's class and load balancer, and a pod that never starts but has its arguments."""
    container = {"name": "traefik", "image": "kybern.local/none", "args": ARGUMENTS}
    pod = new("Pod", "kube-system/traefik", spec={"containers": [container], "schedulerName": "none"})
    pod["metadata"]["labels"] = selector = {"app": "traefik"}
    ports = [{"name": "web", "port": 80}, {"name": "websecure", "port": 443}]
    own_class = new("IngressClass", "/traefik", "networking.k8s.io/v1")
    return [
        own_class | {"spec": {"controller": "traefik.io/ingress-controller"}},
        new("Service", "kube-system/traefik", spec={"type": "LoadBalancer", "selector": selector, "ports": ports}),
        stand_ins.endpoints("kube-system/traefik", NODE, {"web": 8000, "websecure": 8443}),
        new("ConfigMap", "kube-system/kybern-ingress", data={"allowed-auth-urls": stand_ins.AUTH_URL}),
        pod,
    ]


def read(text: str) -> list[dict]:
    """Reads only the kinds that Traefik interprets. `key: NAMESPACE/NAME` may stand for the metadata."""
    objects = {}
    for document in filter(None, yaml.safe_load_all(text.replace("$CLIENT", OWN_ADDRESS))):
        for own in filter(lambda own: own["kind"] in [*KINDS, "Ingress"], document.get("items", [document])):
            metadata = own.get("metadata", own)
            key = own.get("key") or f"{metadata.get('namespace', 'default')}/{metadata['name']}"
            api_version = "networking.k8s.io/v1" if own["kind"] == "Ingress" else "traefik.io/v1alpha1"
            objects[own["kind"], key] = result = new(own["kind"], key, api_version, spec=own["spec"])
            result["metadata"]["annotations"] = metadata.get("annotations")
    return list(objects.values())


def subject(site: dict) -> str:
    """Returns the name of a site in Kybern's messages."""
    return f"{site['kind']} {site['metadata']['namespace']}/{site['metadata']['name']} "


def wait_until_served(markers: list[dict]) -> None:
    """Waits until the node's public ports serve the objects that were created last."""
    probes = [Request(True, hosts[0], "/") for marker in markers for hosts, _, _ in stand_ins.routes(marker)]
    deadline = time.monotonic() + 180
    while not all("backend" in send(PUBLIC_PORTS, probe, {}) for probe in probes):
        if time.monotonic() > deadline:
            sys.exit(f"not served: {probes}")
        time.sleep(0.5)


def verdict(name: str, pairs: dict[Request, tuple[dict, dict]], is_named: bool) -> str:
    """Classifies a site by the responses of Traefik and Kybern, and prints the first difference."""
    different = {request: pair for request, pair in pairs.items() if pair[0] != pair[1]}
    bypassed = {own: (old, now) for own, (old, now) in different.items() if "backend" in now and "backend" not in old}
    if not different:
        return CLOSED if all(old["status"] == "404" for old, _ in pairs.values()) else SAME
    result = "LET A REFUSED REQUEST THROUGH" if bypassed else NAMED if is_named else "DIFFER"
    request, (old, now) = next(iter((bypassed or different).items()))
    print(f"[{result}] {name}in {len(different)} of {len(pairs)} requests, such as {request}")
    for proxy, own, other in (("Traefik", old, now), ("Kybern", now, old)):
        print(f"    {proxy}:", own["status"] if old["status"] != now["status"] else own.items() - other.items())
    return result


def compare(traefik: str, file: Path, number: int) -> Counter:
    """Compares the sites in a file, and counts them by verdict."""
    objects, certificates = read(file.read_text()), {}
    markers = read((HERE / "markers.yaml").read_text().replace("$ROUND", str(number)))
    sites = [own for own in objects if own["kind"] in ("Ingress", "IngressRoute")]
    requests = {subject(site): list(stand_ins.requests(site)) for site in sites}
    ordered = dict.fromkeys(request for own in requests.values() for request in own)
    created = installation() + stand_ins.complete(objects + markers, certificates) + objects + markers
    namespaces = {own["metadata"]["namespace"] for own in objects}
    kubectl([new("Namespace", f"/{name}") for name in namespaces], "apply", "--server-side", "--validate=false")
    kubectl(created, "create", "--validate=false")
    command = ["setpriv", "--pdeathsig=KILL", "nsenter", f"--net={os.environ['NODE_NETNS']}", traefik, *ARGUMENTS]
    with Path(os.environ["SCRATCH"], "traefik.log").open("w") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        wait_until_served(markers)
        problems = "\n".join(json.loads(kybern(*ADOPT, "--dry-run", "-o", "json"))["problems"])
        before = {request: send(TRAEFIK_PORTS, request, certificates) for request in ordered}
        kybern(*ADOPT, "--force", check=True)
    finally:
        process.kill()
        process.wait()
    wait_until_served(markers)
    after = {request: send(PUBLIC_PORTS, request, certificates) for request in ordered}
    doctor, counts = kybern("doctor"), Counter()
    print(problems, flush=True)
    named = {name for name in requests if name in problems and name in doctor}
    refused_hosts = {request.host for name in named for request in requests[name]}
    for name, own in requests.items():
        pairs = {request: (before[request], after[request]) for request in own}
        # A request next to a site's paths may reach a refused site on the same host.
        different = [request for request in own if before[request] != after[request]]
        is_neighbour = all(request.host in refused_hosts and after[request]["status"] == "404" for request in different)
        result = verdict(name, pairs, name in named or is_neighbour)
        is_unexpected = file.parent == HERE and result == NAMED and "/refused-" not in name
        counts["ARE REFUSED BY MISTAKE" if is_unexpected else result] += 1
    print(f"{file.name}: {dict(counts)}; Traefik's statuses: {dict(Counter(own['status'] for own in before.values()))}")
    kubectl(created, "delete", "--wait=false")
    return counts


def main() -> None:
    """Compares the files in the arguments, or else the built-in cases."""
    traefik, *names = sys.argv[1:]
    Path(CERTIFICATE).write_text("".join(stand_ins.certificate(set())))
    definitions = [definition(kind) for kind in KINDS]
    kubectl(definitions, "create", "--validate=false")
    kubectl(definitions, "wait", "--for=condition=Established")
    kubectl([new("IngressClass", "/kybern", "networking.k8s.io/v1")], "delete")
    files = [Path(name) for name in names] or [HERE / "cases.yaml"]
    counts = sum((compare(traefik, file, number) for number, file in enumerate(files)), Counter())
    print(f"Of {counts.total()} sites:", ", ".join(f"{count} {result}" for result, count in counts.items()))
    sys.exit(counts[SAME] == 0 or counts.total() != counts[SAME] + counts[CLOSED] + counts[NAMED])


if __name__ == "__main__":
    main()
