"""Injects faults into valid samples. Each fault violates one rule of the schema."""

import copy
import re

# Kubernetes validates these itself, or ignores them.
BUILT_IN_FIELDS = ("apiVersion", "kind", "metadata", "status")
WRONG_TYPE_VALUES = {"string": 7, "integer": "spoilt", "number": "spoilt", "boolean": "spoilt", "array": "spoilt",
    "object": "spoilt"}


def walk(schema, value, path=()):
    """Yields every value within an object, with its schema and its path."""
    if path:
        yield schema, value, path
    if isinstance(value, list) and isinstance(schema.get("items"), dict):
        for index, item in enumerate(value):
            yield from walk(schema["items"], item, (*path, index))
    elif isinstance(value, dict):
        is_object = not path or schema.get("x-kubernetes-embedded-resource")
        additional = schema.get("additionalProperties")
        for key, item in value.items():
            child = schema.get("properties", {}).get(key, additional if isinstance(additional, dict) else None)
            if child and not (is_object and key in BUILT_IN_FIELDS):
                yield from walk(child, item, (*path, key))


def faults(schema, value, path):
    """Yields faults for a value: the fault's name, the invalid value, and the path of the invalid field."""
    kind, properties = schema.get("type"), schema.get("properties", {})
    if kind in WRONG_TYPE_VALUES:
        yield "type", WRONG_TYPE_VALUES[kind], path
    if kind == "string" and "enum" in schema:
        yield "enum", "spoilt", path
    if kind in ("integer", "number") and "minimum" in schema:
        yield "minimum", int(schema["minimum"]) - 1, path
    if kind == "string" and "maxLength" in schema and schema["maxLength"] < 10000 and "enum" not in schema:
        yield "maxLength", "x" * (schema["maxLength"] + 1), path
    if kind == "string" and "pattern" in schema:
        try:
            if not re.search(schema["pattern"], "! !"):
                yield "pattern", "! !", path
        except re.error:
            pass
    if kind == "array" and schema.get("minItems", 0) > 0:
        yield "minItems", [], path
    if isinstance(value, dict):
        for key in schema.get("required", []):
            if key in value and "default" not in properties.get(key, {}):
                yield "required", {name: item for name, item in value.items() if name != key}, (*path, key)
        is_open = schema.get("x-kubernetes-preserve-unknown-fields") or "additionalProperties" in schema
        if properties and not is_open:
            yield "unknown", {**value, "spoiltField": 1}, (*path, "spoiltField")


def replace(item, path, value):
    """Returns a copy of an object with another value at a path."""
    item = copy.deepcopy(item)
    parent = item
    for key in path[:-1]:
        parent = parent[key]
    parent[path[-1]] = value
    return item


def invalid_copies(sample, schema):
    """Yields copies of a sample with one fault each, nested as deeply as possible, and the invalid field's path."""
    deepest = {}
    for value_schema, value, path in walk(schema, sample):
        for name, invalid_value, field_path in faults(value_schema, value, path):
            if name not in deepest or len(field_path) > len(deepest[name][2]):
                deepest[name] = path, invalid_value, field_path
    for name, (path, value, field_path) in deepest.items():
        yield name, replace(sample, path, value), ".".join(str(key) for key in field_path)


def names_field(response, field):
    """Returns True if an error response names the field."""
    causes = response.get("details", {}).get("causes", [])
    fields = [cause.get("field", "") for cause in causes] + re.findall(r'unknown field "([^"]*)"', response["message"])
    return field in [re.sub(r"\[([^]]*)\]", r".\1", name) for name in fields]
