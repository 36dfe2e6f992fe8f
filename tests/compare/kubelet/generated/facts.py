"""Reduces a record to lines that depend neither on timing nor on the machine.

The differences in docs/status.md are left out: the sizes and directory modes of read-only volumes, the directories that
a subPath creates in them, pod-level limits in their files, and the limits of a pod with an init container
after a sidecar.
"""

import itertools
import re
from collections.abc import Iterator

from ..api import flatten
from .cases import Case
from .runner import container_statuses
from .values import DOWNWARD

LIMIT_FILES = tuple(f"/{index}" for index, source in enumerate(DOWNWARD) if "limits." in str(source))
REPLACEMENTS = [
    (r"\t", " "),
    (r"[0-9a-f]{64}", "ID"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
    (r"\.\.\d{4}_[\d_.]+", "..VERSION"),
    (r"kube-api-access-\w+", "TOKEN"),
    (r"10\.42\.\d+\.\d+", "POD_IP"),
    (r" ro tmpfs .*", " ro tmpfs"),
    (r"oom_score_adj:9\d\d", "oom_score_adj:9xx"),
]
# Fields that Kubernetes 1.34 or containerd 1.6 does not report yet, and those that only add length.
IGNORED_FIELDS = re.compile(
    r"^\.(resources|allocatedResources)\b|PodReadyToStartContainers\.(reason|message)|\.user\."
    r"|\.(type|name|lastTransitionTime|observedGeneration)="
)


def mount_line(line: str) -> str:
    _, path, file_system, options = line.split()[:4]
    size = re.search(r"size=\d{1,6}k", options)
    return f"{path} {options[:2]}" + (f" tmpfs {size[0] if size else 'large'}" if file_system == "tmpfs" else "")


def is_from_api(case: Case, name: str, path: str) -> bool:
    """Returns True if a path in a container belongs to a volume whose files come from API objects."""
    container = next(each for each in case.containers() if each["name"] == name)
    volumes = {f"/{mount['mountPath'].strip('/')}/": mount["name"] for mount in container["volumeMounts"]}
    closest = max((mount for mount in volumes if f"{path}/".startswith(mount)), key=len, default=None)
    source = next((each for each in case.pod["spec"]["volumes"] if each["name"] == volumes.get(closest)), {})
    return "/serviceaccount" in path or bool(source.keys() & {"configMap", "secret", "downwardAPI", "projected"})


def view_lines(case: Case, name: str, view: str) -> Iterator[str]:
    is_host_network = case.pod["spec"].get("hostNetwork")
    sub_paths = {mount.get("subPath") for each in case.containers() for mount in each["volumeMounts"]}
    for section, *lines in map(str.splitlines, re.split("^== ", view, flags=re.MULTILINE)[1:]):
        for line in ["".join(lines)] if section == "arguments" else lines:
            if section == "mounts":
                line = mount_line(line)
            elif section == "files" and is_from_api(case, name, line.split()[0]):
                if "d/e" in sub_paths and line.split()[0].endswith("/d/e"):
                    continue
                line = re.sub(r" \d+ (\S+ directory)$", r" \1", line)
            elif section == "contents" and "resources" in case.pod["spec"] and line.split(":")[0].endswith(LIMIT_FILES):
                continue
            elif line.startswith("options "):
                line = " ".join(sorted(line.split()))
            elif is_host_network and section == "hosts":
                line = line.split(":", 1)[1]
                if not re.search("Kubernetes|HostAliases|192.0.2.1|2001:db8|mine", line):
                    continue
            elif is_host_network and re.match("HOSTNAME=|/proc/sys/kernel/hostname", line):
                continue
            yield f"{section}: {line}"


def cgroup_lines(cgroups: dict[str, str]) -> Iterator[str]:
    """Uses the names and values of cgroup v2 where they have the same meaning."""
    for file, value in cgroups.items():
        limit = "max" if value == "-1" or len(value) > 18 else value
        yield f"cgroup: {re.sub('cfs_quota_us|limit_in_bytes', 'max', file)} {limit}"


def stage_lines(case: Case, stage: dict) -> Iterator[str]:
    has_ended = stage["status"]["phase"] in ("Succeeded", "Failed")
    for line in flatten(stage["status"]):
        # The kubelet may update this condition only after the final phase.
        if not IGNORED_FIELDS.search(line) and not (has_ended and "PodReadyToStartContainers" in line):
            yield f"status: {line}"
    yield "order: " + " ".join(container_statuses(stage["status"]))
    has_both = len(case.pod["spec"]["initContainers"]) == 2
    yield from (line for line in cgroup_lines(stage["cgroups"]) if not (has_both and re.search(r"pod \w+\.max", line)))
    for name, view in stage["views"].items():
        yield from (f"{name} {line}" for line in view_lines(case, name, view))


def history_lines(case: Case, record: dict) -> Iterator[str]:
    phases = [status["phase"] for status in [*record["watched"], record["final"]]]
    yield "phases: " + " ".join(phase for phase, _ in itertools.groupby(phases))
    yield f"case: {case.digest()}"
    yield f"blocked: {record.get('blocked')}"
    for name, container in container_statuses(record["final"]).items():
        yield f"deleted: {name} {container['state'].get('terminated', {}).get('exitCode')}"
    if case.change != "unhealthy":
        seen = [container_statuses(status).get("main") for status in record["watched"]]
        running = [main for main in seen if main and "running" in main["state"]]
        for restarts, statuses in itertools.groupby(running, lambda main: main["restartCount"]):
            yield f"first seen running: instance {restarts}, ready {next(statuses)['ready']}"
    yield from (f"{file}: {', '.join(lines)}" for file, lines in record["traces"].items())


def facts(case: Case, record: dict) -> list[str]:
    if "failure" in record:
        return ["failure: " + record["failure"]]
    memory = record["allocatable"]["memory"]
    own_values = [
        (record["uid"], "UID"),
        (re.escape(record["final"].get("hostIP", "NODE_IP")), "NODE_IP"),
        (str(int(memory[:-2]) * 1024) if memory.endswith("Ki") else memory, "NODE_MEMORY"),
    ]

    def normalize(lines: Iterator[str]) -> set[str]:
        text = "\n".join(lines)
        for pattern, replacement in own_values + REPLACEMENTS:
            text = re.sub(pattern, replacement, text)
        return {line.rstrip() for line in text.splitlines()}

    started, *changed = (normalize(stage_lines(case, stage)) for stage in record["stages"].values())
    lines = sorted(started)
    for after in changed:
        lines += sorted(f"then {line}" for line in after - started)
        sections = {line.split(":")[0] for line in after}
        lines += sorted(f"no longer {line}" for line in started - after if line.split(":")[0] in sections)
    return lines + sorted(normalize(history_lines(case, record)))
