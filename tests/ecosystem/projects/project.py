"""Reads a project's published manifests and its samples."""

import re
from pathlib import Path

import yaml

INT = "tag:yaml.org,2002:int"
STRINGS = ("tag:yaml.org,2002:timestamp", "tag:yaml.org,2002:value")


class Loader(yaml.CSafeLoader):
    """Reads YAML as kubectl does: dates and times are strings."""


Loader.yaml_implicit_resolvers = {
    first: [pair for pair in pairs if pair[0] not in (INT, *STRINGS)]
    for first, pairs in yaml.CSafeLoader.yaml_implicit_resolvers.items()
}
Loader.add_implicit_resolver(INT, re.compile(r"^[-+]?(0[0-7]*|0x[0-9a-fA-F]+|[1-9][0-9]*)$"), list("-+0123456789"))


def read_objects(path, unreadable):
    """Returns the objects of a file, or of a directory's files. Adds files that are not valid YAML to `unreadable`."""
    files = [path] if path.is_file() else sorted(path.glob("*.y*ml"))
    objects = []
    for file in files:
        try:
            documents = list(yaml.load_all(file.read_text(), Loader))
        except yaml.YAMLError as error:
            unreadable.append(f"{file.name}: {' '.join(str(error).split())}")
            continue
        for document in documents:
            is_list = isinstance(document, dict) and str(document.get("kind")).endswith("List") and "items" in document
            objects += document["items"] if is_list else [document]
    return [o for o in objects if isinstance(o, dict) and o.get("kind") and o.get("apiVersion")]


class Project:
    def __init__(self, path):
        path = Path(path)
        self.name = path.stem if path.is_file() else path.name
        self.manifests = path / "manifests" if (path / "manifests").is_dir() else path
        self.unreadable = []
        self.objects = read_objects(self.manifests, self.unreadable)
        samples, before = path / "samples", path / "before"
        self.samples = read_objects(samples, self.unreadable) if samples.is_dir() else []
        self.before = before if before.is_dir() else None

    def definitions(self):
        """Returns the project's CustomResourceDefinitions."""
        return [o for o in self.objects if o["kind"] == "CustomResourceDefinition"]

    def has_namespace(self, name):
        return any(o["kind"] == "Namespace" and o["metadata"]["name"] == name for o in self.objects)

    def custom_resources(self):
        """Returns the manifests' objects of the project's own kinds."""
        kinds = {(d["spec"]["group"], d["spec"]["names"]["kind"]) for d in self.definitions()}
        return [o for o in self.objects if (o["apiVersion"].split("/")[0], o["kind"]) in kinds]
