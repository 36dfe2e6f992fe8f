"""Installs projects, tries their samples, and removes everything again. Prints a line for each project, followed by
a line for each rejected sample and each problem."""

import json
import sys
import tempfile
import time

from cluster import Cluster, eventually
from faults import names_field, invalid_copies
from operators import LABEL, StandIns
from project import Project

POLICY = "stand-ins-only"
ADMISSION = "admissionregistration.k8s.io/v1"


def block_scheduling(cluster):
    """Keeps the projects' own pods from being scheduled, so that no node pulls their images."""
    policy = {"apiVersion": ADMISSION, "kind": "MutatingAdmissionPolicy", "metadata": {"name": POLICY}, "spec": {
        "matchConstraints": {"resourceRules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}]},
        "matchConditions": [
            {"name": "others", "expression": f'!("{LABEL}" in object.metadata.?labels.orValue({{}}))'}],
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {
            "expression": 'Object{spec: Object.spec{schedulerName: "none"}}'}}]}}
    binding = {"apiVersion": ADMISSION, "kind": "MutatingAdmissionPolicyBinding", "metadata": {"name": POLICY},
        "spec": {"policyName": POLICY}}
    for item in (policy, binding):
        status, response = cluster.apply(item)
        if status >= 300:
            sys.exit(f"{item['kind']}: {response['message']}")
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": POLICY, "namespace": "default"},
        "spec": {"containers": [{"name": "c", "image": "i"}]}}

    def is_blocked():
        response = cluster.request("POST", f"{cluster.collection(pod)}?dryRun=All", pod)[1]
        return response.get("spec", {}).get("schedulerName") == "none"

    if not eventually(is_blocked):
        sys.exit("the policy that keeps pods from being scheduled has no effect")
    return [policy, binding]


class Installation:
    def __init__(self, cluster, project, directory):
        self.cluster, self.project, self.directory = cluster, project, directory
        self.problems, self.rejections, self.accepted, self.unknown, self.faults_detected = [], [], [], 0, 0
        self.namespaces, self.applied, self.stand_ins = [], 0, None

    def add_namespace(self, name):
        """Creates a namespace that the user of the project would create first."""
        item = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
        if not self.cluster.exists(item):
            self.cluster.apply(item)
            self.namespaces.append(item)

    def apply(self):
        """Applies all manifests, then retries the objects that depend on CRDs or webhooks from the same manifests."""
        cluster = self.cluster
        if self.project.before:
            cluster.kubectl("apply", "--server-side", f"--filename={self.project.before}")
        lines, errors = cluster.kubectl("apply", "--server-side", f"--filename={self.project.manifests}")
        self.applied = len(lines)
        self.stand_ins = StandIns(cluster, self.project, self.directory)
        self.problems += self.stand_ins.problems
        cluster.resources.clear()
        if errors:
            definitions = [f"crd/{d['metadata']['name']}" for d in self.project.definitions()]
            if definitions:
                cluster.kubectl("wait", "--for=condition=Established", "--timeout=30s", *definitions)
            missing = [item for item in self.project.objects if not cluster.exists(item)]
            with open(f"{self.directory}/missing.json", "w") as file:
                json.dump({"apiVersion": "v1", "kind": "List", "items": missing}, file)
            if missing:
                lines, errors = cluster.kubectl("apply", "--server-side", f"--filename={file.name}")
                self.applied += len(lines)
        self.problems += [f"apply: {line}" for line in errors]

    def try_samples(self):
        cluster, names = self.cluster, set()
        for sample in self.project.samples:
            resource = cluster.resource(sample["apiVersion"], sample["kind"])
            if not resource:
                self.unknown += 1
                continue
            metadata = sample["metadata"] = sample.get("metadata") or {}
            if resource["namespaced"]:
                # Objects created for a sample, such as claims, are then deleted with the project's namespace.
                if metadata.get("namespace", "default") == "default":
                    metadata["namespace"] = cluster.namespace
                self.add_namespace(metadata["namespace"])
            # Samples are alternatives and often share a name.
            while (key := (sample["kind"], metadata.get("namespace"), metadata.get("name"))) in names:
                if "name" not in metadata:
                    break
                metadata["name"] += "-x"
            names.add(key)
            existed = "name" in metadata and cluster.exists(sample)
            status, response = cluster.apply(sample)
            if status >= 300:
                self.rejections.append(f"{sample['kind']} {metadata.get('name', '')}: {response['message']}")
            elif not existed:
                self.accepted.append({**sample, "metadata": response["metadata"]})

    def schema(self, item):
        """Returns the schema of one of the project's own kinds, or None."""
        group, _, version = item["apiVersion"].partition("/")
        for definition in self.project.definitions():
            spec = definition["spec"]
            if (spec["group"], spec["names"]["kind"]) == (group, item["kind"]):
                return next((v["schema"]["openAPIV3Schema"] for v in spec["versions"] if v["name"] == version), None)
        return None

    def try_faults(self):
        """Submits invalid copies of one accepted sample of every kind and version."""
        tried = set()
        for sample in self.accepted:
            key = sample["apiVersion"], sample["kind"]
            schema = self.schema(sample)
            if key in tried or not schema:
                continue
            tried.add(key)
            name = {"name": "spoilt", "namespace": sample["metadata"].get("namespace", self.cluster.namespace)}
            for fault, item, field in invalid_copies({**sample, "metadata": name}, schema):
                path = f"{self.cluster.collection(item)}?fieldValidation=Strict"
                status, response = self.cluster.request("POST", path, item)
                description = f"{sample['kind']} with a wrong {field} ({fault})"
                if status < 300:
                    self.problems.append(f"{description} is accepted")
                    self.cluster.delete([item])
                elif names_field(response, field):
                    self.faults_detected += 1
                else:
                    self.problems.append(f"{description}: {status} {response['message']}")

    def try_versions(self):
        """Lists the samples in all versions, which converts them."""
        kinds = {(item["apiVersion"].split("/")[0], item["kind"]) for item in self.accepted}
        for definition in self.project.definitions():
            spec = definition["spec"]
            if (spec["group"], spec["names"]["kind"]) not in kinds:
                continue
            for version in (v["name"] for v in spec["versions"] if v["served"]):
                path = f"/apis/{spec['group']}/{version}/{spec['names']['plural']}"
                status, response = self.cluster.request("GET", path)
                if status != 200 or not response["items"]:
                    self.problems.append(f"{path}: {status} {response.get('message', 'has no items')}")

    def remove(self):
        """Deletes custom resources first, while the stand-ins can still remove their finalizers, then the rest."""
        cluster = self.cluster
        custom_resources = [item for item in self.project.custom_resources() if cluster.exists(item)]
        left = cluster.delete([*reversed(self.accepted), *custom_resources])
        arguments = ["--ignore-not-found", "--timeout=90s", f"--filename={self.project.manifests}"]
        _, errors = cluster.kubectl("delete", *arguments)
        # Ignore errors about kinds whose CRDs have just been deleted.
        ignored_errors = ("no matches for kind", "ensure CRDs are installed first")
        self.problems += [f"delete: {line}" for line in errors if not any(text in line for text in ignored_errors)]
        if self.stand_ins:
            self.stand_ins.remove()
        left += cluster.delete(self.namespaces)
        if self.project.before:
            cluster.kubectl("delete", "--ignore-not-found", "--timeout=60s", f"--filename={self.project.before}")
        cluster.resources.clear()
        left += cluster.wait_until_gone(self.project.objects)
        return [f"{item['kind']}/{item['metadata']['name']}" for item in left]

    def run(self):
        start, name = time.monotonic(), self.project.name
        self.cluster.resources.clear()
        self.cluster.use_namespace(name)
        if not self.project.has_namespace(name):
            self.add_namespace(name)
        try:
            self.apply()
            self.try_samples()
            self.try_faults()
            self.try_versions()
        finally:
            left = self.remove()
        print(f"{name}: {self.applied} of {len(self.project.objects)} objects applied;"
            f" samples: {len(self.accepted)} accepted, {len(self.rejections)} rejected,"
            f" {self.unknown} of unknown kinds;"
            f" {self.faults_detected} invalid samples rejected with the field path;"
            f" stand-in for {len(self.stand_ins.services)} Services;"
            f" {time.monotonic() - start:.0f} s; left: {' '.join(left) or 'nothing'}")
        lists = ("unreadable", self.project.unreadable), ("rejected", self.rejections), ("PROBLEM", self.problems)
        for kind, texts in lists:
            for text in texts:
                print(f"  {kind} {' '.join(text.split())[:400]}")
        sys.stdout.flush()
        return not self.problems and not left


def main(paths):
    with tempfile.TemporaryDirectory(prefix="kybern-projects.") as directory:
        cluster = Cluster(directory)
        cluster.use_namespace("default")
        policies = block_scheduling(cluster)
        try:
            results = [Installation(cluster, Project(path), directory).run() for path in paths]
        finally:
            cluster.resources.clear()
            cluster.delete(policies)
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
