#!/usr/bin/env python3
"""Runs the same scenarios on Kybern's agent and on a kubelet, each in a dev cluster, and compares the results.

Fails if an outcome differs: a phase, a condition, an exit code, or the result of a scenario in kubelet/over_time.py.
--details also lists all differences in statuses, events and output, many of which depend on timing.

Needs root, PyYAML, kubectl, ctr, cc, script(1) and a dynamically linked kubelet, such as conda-forge's.
"""

import argparse
import base64
import concurrent.futures
import difflib
import json
import os
import re
import shlex
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request

import yaml
from kubelet import lab, over_time

IMAGE = over_time.IMAGE
# The scenarios whose outcomes are expected to differ, with the reasons.
KNOWN = {"host-port": "the reference has no portmap plugin"}
IDLE = "trap 'exit 0' TERM; sleep 999 & wait"
SCENARIOS = {}


def c(script=IDLE, name="c", **fields):
    return {"name": name, "image": IMAGE, "command": ["sh", "-c", script], **fields}


def sidecar(script=IDLE, name="s", **fields):
    return c(script, name, restartPolicy="Always", **fields)


def sh(script, **fields):
    return {"exec": {"command": ["sh", "-c", script]}, **fields}


def add(name, *containers, wait=10, steps=(), meta=None, **spec):
    spec = {"containers": list(containers) or [c()], "terminationGracePeriodSeconds": 4, **spec}
    SCENARIOS[name] = (spec, meta or {}, wait, steps)


def once(name, *containers, **spec):
    add(name, *containers, restartPolicy="Never", **spec)


def mounted(name, source, script=IDLE, mount=None, **spec):
    mounts = [{"name": "v", "mountPath": "/v", **(mount or {})}]
    add(name, c(script, volumeMounts=mounts), volumes=[{"name": "v", **source}], **spec)


def inside(script):
    return ["exec", "POD", "-c", "c", "--", "sh", "-c", script]


def patch(body, *flags):
    return ["patch", "pod", "POD", *flags, "-p", json.dumps(body)]


def resize(names="c", **resources):
    return patch({"spec": {"containers": [{"name": n, "resources": resources} for n in names]}}, "--subresource=resize")


def env_from(**source):
    return [{"name": "A", "valueFrom": source}]


VIEW = [
    inside(s)
    for s in (
        "tr '\\0' '\\n' </proc/1/environ | sort",
        "cat /etc/hosts /etc/resolv.conf /etc/hostname; hostname; id; umask; pwd",
        "grep -E '^(Cap|NoNew|Seccomp:|Groups)' /proc/1/status; cat /proc/1/oom_score_adj",
        'awk \'{print $5, $6, $7 ~ /:/ ? "propagated" : ""}\' /proc/1/mountinfo | sort',
        "stat -c '%n %a %u:%g' /etc/hosts /etc/resolv.conf /dev/termination-log /dev/shm",
        "cd /sys/fs/cgroup; grep . cpu/cpu.shares cpu/cpu.cfs_*_us memory/memory.limit_in_bytes pids/pids.max "
        "memory/memory.memsw.limit_in_bytes",
    )
]
FILES = [
    inside("find /v* /var/run/secrets | xargs stat -c '%n %a %u:%g %F' | sort"),
    inside("grep -E ' /v' /proc/mounts | cut -d' ' -f2-; find /v/ /v?/ -type f ! -name token | sort | xargs grep ''"),
]
MOUNT = [{"name": "v", "mountPath": "/v"}]
FAST = {"periodSeconds": 2, "failureThreshold": 2}
LIMITS = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"cpu": "250m", "memory": "64Mi"}}
HTTP = {"name": "c", "image": IMAGE, "ports": [{"name": "http", "containerPort": 8080}]}
FIELDS = [
    "metadata.name",
    "metadata.namespace",
    "metadata.labels['a']",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.podIP",
    "status.podIPs",
    "status.hostIP",
    "status.hostIPs",
]
VOLUMES = [
    {"configMap": {"name": "cm"}},
    {"secret": {"secretName": "sec", "defaultMode": 0o400}},
    {"emptyDir": {}},
    {"emptyDir": {"medium": "Memory", "sizeLimit": "8Mi"}},
    {
        "downwardAPI": {
            "items": [
                {"path": "d/labels", "fieldRef": {"fieldPath": "metadata.labels"}, "mode": 0o600},
                {"path": "mem", "resourceFieldRef": {"containerName": "c", "resource": "limits.memory"}},
            ]
        }
    },
    {
        "projected": {
            "sources": [
                {"configMap": {"name": "cm", "items": [{"key": "a", "path": "x/y/a"}]}},
                {"secret": {"name": "sec"}},
                {"serviceAccountToken": {"path": "token"}},
            ]
        }
    },
    {"configMap": {"name": "none", "optional": True}},
]

add("crashloop", c("echo out; exit 3"), wait=45, steps=[["logs", "POD"], ["logs", "POD", "-p"], inside("true")])
add("completed-always", c("true"), wait=22)
add("onfailure", c("exit 1"), restartPolicy="OnFailure", wait=22)
add("init-crashloop", initContainers=[c("exit 2", "i")], wait=22, steps=[["logs", "POD", "-c", "c"]])
add("sidecar-crashloop", initContainers=[sidecar("sleep 3; exit 1")], wait=25)
add("pull-fails", c(image="127.0.0.1:1/x:1"), wait=35, steps=[["logs", "POD"], inside("true")])
add("start-error-always", c(command=["/none"]), wait=22, steps=[["logs", "POD"]])
add("liveness", c(livenessProbe=sh("echo bad; echo worse >&2; exit 1", initialDelaySeconds=8, **FAST)), wait=17)
add("startup", c(startupProbe=sh("exit 1", periodSeconds=5, failureThreshold=2)), wait=16)
add("poststart-fails-always", c(lifecycle={"postStart": sh("echo no; exit 1")}), wait=20)
add("plain", steps=VIEW + FILES + [inside("exit 7"), ["exec", "POD", "--", "/none"], ["logs", "POD", "-p"]])
add("burstable", c(resources=LIMITS), steps=VIEW)
add("guaranteed", c(resources={"limits": {"cpu": "50m", "memory": "64Mi", "ephemeral-storage": "1Gi"}}), steps=VIEW)
add("pod-resources", resources=LIMITS, steps=VIEW)
add(
    "restricted",
    c(
        securityContext={
            "readOnlyRootFilesystem": True,
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]},
        }
    ),
    steps=VIEW + FILES,
    securityContext={
        "runAsUser": 1000,
        "runAsGroup": 2000,
        "supplementalGroups": [5],
        "seccompProfile": {"type": "RuntimeDefault"},
    },
)
add(
    "names",
    hostname="h",
    subdomain="sub",
    setHostnameAsFQDN=True,
    steps=VIEW[:2],
    hostAliases=[{"ip": "127.0.0.9", "hostnames": ["a", "b"]}],
    dnsConfig={"searches": ["x.test"], "nameservers": ["127.0.0.8"], "options": [{"name": "ndots", "value": "2"}]},
)
add("dns-none", dnsPolicy="None", dnsConfig={"nameservers": ["127.0.0.8"]}, enableServiceLinks=False, steps=VIEW[:2])
add("host-network", hostNetwork=True, hostAliases=[{"ip": "127.0.0.9", "hostnames": ["a"]}], steps=VIEW[:2])
add("shared-pids", shareProcessNamespace=True, steps=[inside("cat /proc/1/comm")])
add(
    "env",
    c(
        resources=LIMITS,
        workingDir="/new",
        envFrom=[{"configMapRef": {"name": "cm"}, "prefix": "P_"}, {"secretRef": {"name": "sec"}}],
        env=[{"name": f"F{i}", "valueFrom": {"fieldRef": {"fieldPath": f}}} for i, f in enumerate(FIELDS)]
        + [{"name": "X", "value": "$(F0) $$(F0) $(Y) $(P_a) $(KUBERNETES_PORT) $"}]
        + [
            {"name": f"R{i}", "valueFrom": {"resourceFieldRef": {"resource": r}}}
            for i, r in enumerate(
                ["limits.cpu", "requests.memory", "requests.ephemeral-storage", "limits.ephemeral-storage"]
            )
        ],
    ),
    meta={"labels": {"a": "b"}},
    steps=[inside("tr '\\0' '\\n' </proc/1/environ | sort; pwd")],
)
for suffix, context in [("root", {}), ("fsgroup", {"fsGroup": 3000, "runAsUser": 1000}), ("user", {"runAsUser": 1000})]:
    add(
        f"volumes-{suffix}",
        c(
            resources=LIMITS,
            volumeMounts=[{"name": f"v{i}", "mountPath": f"/v{i}"} for i in range(7)]
            + [
                {"name": "v0", "mountPath": "/v7", "subPath": "a"},
                {"name": "v2", "mountPath": "/v8", "subPath": "p/q"},
            ],
        ),
        volumes=[{"name": f"v{i}", **v} for i, v in enumerate(VOLUMES)],
        securityContext=context,
        steps=FILES,
        meta={"labels": {"a": "b", "c": "d"}},
    )
once("succeeds", c("echo hi"), steps=[inside("true")])
once("fails", c("exit 3"))
once("one-of-two", c("exit 1"), c(name="d"))
once("start-error", c(command=["/none"]))
once("oom", c("sleep 2; head -c 99m /dev/zero | tail", resources={"limits": {"memory": "20Mi"}}), wait=14)
once(
    "message",
    c("printf bye >/dev/termination-log"),
    c("printf own >/m; exit 1", "d", terminationMessagePath="/m"),
    c("seq 3; exit 1", "e", terminationMessagePolicy="FallbackToLogsOnError"),
)
add("init", initContainers=[c("sleep 2", "i"), c("sleep 2", "j")], wait=16)
once("init-fails", initContainers=[c("exit 2", "i"), c("true", "j")], steps=[["logs", "POD", "-c", "c"]])
add("init-deleted", initContainers=[c("sleep 999", "i"), c("true", "j")])
add("init-deleted-clean", initContainers=[c(name="i")])
add("sidecar", initContainers=[sidecar(startupProbe=sh("true", initialDelaySeconds=3, **FAST))], wait=14)
once("sidecar-job", c("sleep 2"), initContainers=[sidecar()], wait=16)
once("sidecar-init-fails", initContainers=[sidecar(), c("exit 1", "i")], wait=16)
add("readiness-exec", c(readinessProbe=sh("echo no; exit 1", **FAST)), steps=[["logs", "POD"]])
add("readiness-timeout", c(readinessProbe=sh("sleep 5", **FAST)))
add("readiness-missing", c(readinessProbe={"exec": {"command": ["/none"]}, **FAST}))
add("readiness-http", {**HTTP, "readinessProbe": {"httpGet": {"port": "http"}, "initialDelaySeconds": 2, **FAST}})
for name, action in {
    "404": {"httpGet": {"port": 8080, "path": "/no"}},
    "refused": {"httpGet": {"port": 81}},
    "tcp": {"tcpSocket": {"port": 81}},
    "grpc": {"grpc": {"port": 81}},
    "port-name": {"httpGet": {"port": "none"}},
}.items():
    add(f"readiness-{name}", {**HTTP, "readinessProbe": {**action, "initialDelaySeconds": 2, **FAST}})
add("ready-deleted", c("sleep 999", readinessProbe=sh("true", **FAST)))
once("liveness-never", c(livenessProbe=sh("exit 1", **FAST)), wait=14)
GATES = [{"conditionType": "a.test/x"}, {"conditionType": "a.test/y"}]
add(
    "gates",
    readinessGates=GATES,
    steps=[patch({"status": {"conditions": [{"type": "a.test/x", "status": "False"}]}}, "--subresource=status"), 12],
)
once("poststart-fails", c(lifecycle={"postStart": sh("echo no; exit 1")}))
add("poststart-slow", c(lifecycle={"postStart": sh("sleep 5")}), c(name="d"), wait=14)
add("prestop-fails", c(lifecycle={"preStop": sh("echo no; exit 1")}))
add("prestop-sleep", c(lifecycle={"preStop": {"sleep": {"seconds": 2}}}))
add("prestop-long", c(lifecycle={"preStop": sh("sleep 60")}))
add("ignores-term", c("sleep 999"))
add("deadline", activeDeadlineSeconds=5, wait=25)
add("deadline-waiting", c(imagePullPolicy="Never", image="none:1"), activeDeadlineSeconds=5, wait=25)
mounted("no-configmap", {"configMap": {"name": "none"}}, steps=[["logs", "POD"]])
mounted("no-secret", {"secret": {"secretName": "none"}})
mounted("no-key", {"configMap": {"name": "cm", "items": [{"key": "z", "path": "z"}]}})
mounted("no-secret-key", {"secret": {"secretName": "sec", "items": [{"key": "z", "path": "z"}]}})
mounted("no-projected", {"projected": {"sources": [{"secret": {"name": "none"}}, {"configMap": {"name": "none"}}]}})
mounted("no-hostpath", {"hostPath": {"path": "/var/tmp/no-such-dir", "type": "Directory"}})
mounted("subpath-expr", {"emptyDir": {}}, mount={"subPathExpr": "$(NONE)"})
add("env-no-configmap", c(env=env_from(configMapKeyRef={"name": "none", "key": "a"})), steps=[["logs", "POD"]])
add("env-no-key", c(env=env_from(configMapKeyRef={"name": "cm", "key": "z"})))
add("env-no-secret-key", c(env=env_from(secretKeyRef={"name": "sec", "key": "z"})))
add("env-no-secret", c(envFrom=[{"secretRef": {"name": "none"}}]))
add("never-pull", c(image="none:1", imagePullPolicy="Never"))
add("bad-image", c(image="Bad:Name"))
add("no-pull-secret", imagePullSecrets=[{"name": "none"}])
add("non-root", securityContext={"runAsNonRoot": True})
add("non-root-zero", securityContext={"runAsNonRoot": True, "runAsUser": 0})
add("long-fqdn", hostname="h" * 50, subdomain="sub", setHostnameAsFQDN=True)
add("too-big", c(resources={"requests": {"cpu": "99"}}), nodeName="node-1", steps=[["logs", "POD"]])
add("no-device", c(resources={"limits": {"a.test/x": "1"}}), nodeName="node-1")
add("wrong-node", nodeName="node-1", nodeSelector={"a": "b"})
add("wrong-os", nodeName="node-1", os={"name": "windows"})
add("sysctl", securityContext={"sysctls": [{"name": "net.core.somaxconn", "value": "99"}]})
add(
    "ephemeral",
    steps=[
        [
            "debug",
            "POD",
            "--image",
            IMAGE,
            "-c",
            "e",
            "--target=c",
            "--profile=baseline",
            "--",
            "sh",
            "-c",
            "sleep 2; exit 4",
        ],
        10,
    ],
)
add(
    "resize",
    c(resources=LIMITS),
    steps=[
        patch(
            {"spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "300m"}}}]}}, "--subresource=resize"
        ),
        8,
        VIEW[-1],
    ],
)
add(
    "resize-infeasible",
    c(resources={"requests": {"cpu": "10m"}}),
    steps=[
        patch(
            {"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "99"}}}]}}, "--subresource=resize"
        ),
        8,
    ],
)
add("new-image", steps=[patch({"spec": {"containers": [{"name": "c", "image": "127.0.0.1:1/x:2"}]}}), 10])
once(
    "rules",
    c(
        "sleep 4; exit 42",
        restartPolicy="Never",
        restartPolicyRules=[{"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}],
    ),
    wait=9,
)
add(
    "logs",
    c("seq 3; printf 'a\\r\\n\\n'; printf end"),
    restartPolicy="Never",
    steps=[
        ["logs", "POD", *flags]
        for flags in (
            [],
            ["--tail=2"],
            ["--tail=0"],
            ["--limit-bytes=3"],
            ["--timestamps"],
            ["--since=1h"],
            ["--since=1s"],
            ["-f"],
        )
    ],
)
mounted("memory-size", {"emptyDir": {"medium": "Memory"}}, steps=[inside("df -k /v; stat -c %a /v")])
add(
    "memory-size-limit",
    c(resources=LIMITS, volumeMounts=[{"name": "v", "mountPath": "/v"}]),
    steps=[inside("df -k /v")],
    volumes=[{"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": "1Gi"}}],
)
add(
    "unused-volumes",
    volumes=[
        {"name": "a", "secret": {"secretName": "none"}},
        {"name": "b", "hostPath": {"path": "/var/tmp/no-such-dir", "type": "Directory"}},
    ],
)
mounted("no-claim", {"persistentVolumeClaim": {"claimName": "none"}}, nodeName="node-1")
add("unused-claim", volumes=[{"name": "v", "persistentVolumeClaim": {"claimName": "none"}}], nodeName="node-1")
mounted("subpath-no-key", {"configMap": {"name": "cm"}}, mount={"subPath": "z"}, steps=[inside("stat -c '%F %a' /v")])
mounted("relative-mount", {"emptyDir": {}}, mount={"mountPath": "rel/v"}, steps=[inside("grep -c rel/v /proc/mounts")])
mounted(
    "annotations",
    {"downwardAPI": {"items": [{"path": "a", "fieldRef": {"fieldPath": "metadata.annotations"}}]}},
    meta={"annotations": {"a": 'it\'s "\u00e9"\n\t\\ \x01\x1b\x7f \u00a0 e\u0301'}},
    steps=[inside("cat /v/a"), ["annotate", "pod", "POD", "b=c"], 5, inside("grep b= /v/a")],
)
mounted("over-size-limit", {"emptyDir": {"sizeLimit": "1Mi"}}, "head -c 3m /dev/zero >/v/f; " + IDLE, wait=100)
add(
    "bound",
    nodeName="node-1",
    automountServiceAccountToken=False,
    steps=[["get", "pod", "POD", "-o", "jsonpath={.status.conditions[*].type}"]],
)
add(
    "condition-order",
    readinessGates=GATES[:1],
    steps=[
        patch({"status": {"conditions": [{"type": "a.test/x", "status": "True"}]}}, "--subresource=status"),
        5,
        ["get", "pod", "POD", "-o", "jsonpath={.status.conditions[*].type}"],
    ],
)
add(
    "env-order",
    c(
        "echo $(A) $(B) $(KUBERNETES_SERVICE_PORT) $(a); " + IDLE,
        envFrom=[{"configMapRef": {"name": "cm"}}, {"secretRef": {"name": "none", "optional": True}}],
        env=[
            {"name": "A", "value": "1"},
            {"name": "B", "value": "$(A)"},
            {"name": "A", "value": "2"},
            {"name": "a", "value": "$(a)x"},
            {"name": "KUBERNETES_SERVICE_PORT", "value": "1"},
            {"name": "O", "valueFrom": {"configMapKeyRef": {"name": "cm", "key": "z", "optional": True}}},
            {"name": "E"},
        ],
    ),
    steps=[["logs", "POD"], inside("env | grep -v _ | sort")],
)
add(
    "probe-expansion", c(env=[{"name": "A", "value": "x"}], readinessProbe=sh("echo '$(A) $(B) $$(A)'; exit 1", **FAST))
)
add(
    "hook-expansion",
    c(env=[{"name": "A", "value": "x"}], lifecycle={"postStart": sh("echo '$(A)' >/tmp/f")}),
    steps=[inside("cat /tmp/f")],
)
add("probe-long-output", c(readinessProbe=sh("seq 500; exit 1", **FAST)))
add("prestop-404", {**HTTP, "lifecycle": {"preStop": {"httpGet": {"port": 8080, "path": "/no"}}}})
add(
    "poststart-404",
    {**c("sleep 999"), "lifecycle": {"postStart": {"httpGet": {"port": 8080, "path": "/no"}}}},
    initContainers=[
        {**HTTP, "name": "s", "restartPolicy": "Always", "startupProbe": {"tcpSocket": {"port": 8080}, **FAST}}
    ],
    wait=14,
)
add("poststart-hangs", c(lifecycle={"postStart": sh("sleep 25")}), steps=[["logs", "POD"]])
add(
    "probe-redirect",
    c(
        "mkdir -p /tmp/w/d; echo >/tmp/w/d/index.html; httpd -p 8080 -h /tmp/w; " + IDLE,
        readinessProbe={"httpGet": {"port": 8080, "path": "d?x=a b"}, "initialDelaySeconds": 2, **FAST},
    ),
)
add("probe-https", {**HTTP, "readinessProbe": {"httpGet": {"port": 8080, "scheme": "HTTPS"}, "initialDelaySeconds": 2}})
add("tty", c("tty; " + IDLE, tty=True, stdin=True), steps=[["logs", "POD"]])
add("group-only", securityContext={"runAsGroup": 7, "fsGroup": 8}, steps=[inside("id")])
add(
    "safe-sysctl",
    securityContext={"sysctls": [{"name": "net/ipv4/ip_local_port_range", "value": "2000 3000"}]},
    steps=[inside("cd /proc/sys/net/ipv4; cat ip_local_port_range ip_unprivileged_port_start ping_group_range")],
)
add("hostname-override", hostnameOverride="a.b.test", hostname="h", subdomain="sub", steps=[VIEW[1]])
add(
    "no-message-mount",
    c(terminationMessagePath="/v/m", volumeMounts=[{"name": "v", "mountPath": "/v"}]),
    volumes=[{"name": "v", "emptyDir": {}}],
    steps=[inside("ls -l /v | wc -l")],
)
once("long-message", c("seq 2000 >/dev/termination-log"), *[c("seq 2000 >/dev/termination-log", n) for n in "def"])
add("one-missing-image", c(), c(name="d", image="none:1", imagePullPolicy="Never"))
add("sidecar-unready", initContainers=[sidecar(readinessProbe=sh("exit 1", **FAST))])
add("sidecar-never-starts", initContainers=[sidecar(startupProbe=sh("exit 1", periodSeconds=5, failureThreshold=99))])
add("init-no-image", initContainers=[c(name="i", image="none:1", imagePullPolicy="Never")])
add("init-deadline", initContainers=[c("sleep 999", "i")], activeDeadlineSeconds=5, wait=25)
add("zero-grace", c(lifecycle={"preStop": sh("exit 1")}), terminationGracePeriodSeconds=0)
add("unused-unsupported", volumes=[{"name": "v", "fc": {"wwids": ["a"]}}])
add("host-pid", hostPID=True, hostIPC=True, steps=[inside("test $$ -gt 99 && ! grep -q trap /proc/1/cmdline")])
add(
    "shared-pids-two",
    c(),
    c("exec sleep 998", "d"),
    shareProcessNamespace=True,
    steps=[inside("ps | grep -c '[s]leep 998'")],
)
for policy in ["Default", "ClusterFirst", "ClusterFirstWithHostNet"]:
    add(f"dns-{policy.lower()}", dnsPolicy=policy, steps=[inside("cat /etc/resolv.conf")])
    add(f"dns-host-{policy.lower()}", dnsPolicy=policy, hostNetwork=True, steps=[inside("cat /etc/resolv.conf")])
add(
    "dns-merge",
    dnsConfig={
        "nameservers": ["127.0.0.7", "127.0.0.8", "127.0.0.9"],
        "searches": ["cluster.local", "a.test."],
        "options": [{"name": "edns0"}],
    },
    steps=[inside("tr ' ' '\\n' </etc/resolv.conf | sort")],
)
add("unsafe-ipc-sysctl", securityContext={"sysctls": [{"name": "kernel.msgmax", "value": "9999"}]})
add("bad-sysctl", securityContext={"sysctls": [{"name": "net.ipv4.tcp_syncookies", "value": "x"}]})
add(
    "host-port",
    {**HTTP, "ports": [{"containerPort": 8080, "hostPort": 18080}], "env": env_from(fieldRef={"fieldPath": FIELDS[7]})},
    steps=[inside("timeout 5 wget -q -O /dev/null http://$A:18080/")],
)
add(
    "logs-restart",
    c("echo start; test -e /v/f || { touch /v/f; sleep 14; echo end; exit 1; }; " + IDLE, volumeMounts=MOUNT),
    volumes=[{"name": "v", "emptyDir": {}}],
    steps=[["logs", "POD", "-f"], 15]
    + [
        ["logs", "POD", *flags]
        for flags in (
            [],
            ["-p"],
            ["-p", "-f"],
            ["-p", "--tail=1"],
            ["-p", "--tail=1", "--limit-bytes=2"],
            ["-f", "--limit-bytes=2"],
            ["--since-time=2099-01-01T00:00:00Z"],
            ["-c", "none"],
        )
    ],
)
once(
    "logs-long-line",
    c("head -c 16390 /dev/zero | tr '\\0' a; echo; echo b"),
    steps=[["logs", "POD", f"--tail={n}", "--limit-bytes=50", "--timestamps"] for n in (1, 2, 3)],
)
once("attach-stdin", c("cat; echo z", stdin=True, stdinOnce=True), steps=[["attach", "POD", "-i"], 5, ["logs", "POD"]])
once("attach-tty", c("read a; tty; echo $a; sleep 1", stdin=True, tty=True), steps=[["attach", "POD", "-it"], 5])
once("attach-no-stdin", c("sleep 16; echo out; echo err >&2; exit 3"), steps=[["attach", "POD", "-i"], 5])
add("attach-waiting", c(image="none:1", imagePullPolicy="Never"), steps=[["attach", "POD"]])
add(
    "resize-restart",
    c(resources=LIMITS, resizePolicy=[{"resourceName": "memory", "restartPolicy": "RestartContainer"}]),
    steps=[resize(limits={"memory": "96Mi"}), 12, VIEW[-1]],
)
add(
    "resize-two",
    c(resources=LIMITS),
    c(name="d", resources=LIMITS),
    steps=[resize("cd", requests={"cpu": "20m"}, limits={"cpu": "100m", "memory": "48Mi"}), 8, VIEW[-1]],
)
add(
    "resize-below-usage",
    c("head -c 40m /dev/zero >/dev/shm/f; " + IDLE, resources=LIMITS),
    steps=[resize(limits={"memory": "33Mi"}), 8, VIEW[-1]],
)
add("resize-deferred", c(resources={"requests": {"cpu": "10m"}}), steps=[resize(requests={"cpu": "1999m"}), 8])


class Cluster:
    def __init__(self, kubeconfig, stream_flags):
        self.stream_flags = stream_flags
        config = yaml.safe_load(open(kubeconfig))
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        self.kubeconfig, self.server, self.namespace = kubeconfig, cluster["server"], f"ns-{int(time.time())}"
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
        self.base, self.statuses, self.deleted = f"namespaces/{self.namespace}", {}, set()

    def open(self, path, body=None, method=None):
        data = body and json.dumps(body).encode()
        url = self.server + (path if path.startswith("/") else f"/api/v1/{path}")
        headers = self.headers | ({"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {})
        return self.opener.open(urllib.request.Request(url, data, headers, method=method))

    def watch(self):
        for line in self.open(f"{self.base}/pods?watch=1&timeoutSeconds=86400"):
            event = json.loads(line)
            name = event["object"]["metadata"]["name"]
            self.statuses.setdefault(name, []).append(event["object"]["status"])
            if event["type"] == "DELETED":
                self.deleted.add(name)

    def run(self, name):
        spec, meta, wait, steps = SCENARIOS[name]
        try:
            self.open(f"{self.base}/pods", {"metadata": {"name": name, **meta}, "spec": spec}).close()
        except urllib.error.HTTPError as error:
            return {"error": error.read().decode()}
        lab.within(60, lambda: "startTime" in self.statuses.get(name, [{}])[-1])
        time.sleep(wait)
        output = []
        for step in steps:
            if isinstance(step, int):
                time.sleep(step)
                continue
            command = [lab.KUBECTL, "--kubeconfig", self.kubeconfig, "-n", self.namespace]
            command += self.stream_flags if step[0] in ("logs", "exec", "attach") else []
            command += [name if a == "POD" else a for a in step]
            if "-it" in step:
                command = ["script", "-qec", shlex.join(command), "/dev/null"]
            done = subprocess.run(["timeout", "60", *command], input=b"input\n", capture_output=True)
            output += [f"$ {' '.join(step)[:60]} -> {done.returncode}"]
            output += (done.stdout + done.stderr).decode().split("\n")
        before = self.statuses[name][-1]
        self.open(f"{self.base}/pods/{name}", method="DELETE").close()
        deadline = time.time() + 45
        while name not in self.deleted and time.time() < deadline:
            time.sleep(0.3)
        return {"output": output, "before": before, "statuses": self.statuses[name], "gone": name in self.deleted}


def record(node_lab, path, pattern, jobs):
    cluster = Cluster(node_lab.kubeconfig, node_lab.stream_flags)
    cluster.open("namespaces", {"metadata": {"name": cluster.namespace}})
    cluster.open(f"{cluster.base}/configmaps", {"metadata": {"name": "cm"}, "data": {"a": "1", "b.c": "2", "1x": "3"}})
    cluster.open(f"{cluster.base}/secrets", {"metadata": {"name": "sec"}, "stringData": {"s": "4"}})
    cluster.open(
        f"{cluster.base}/services", {"metadata": {"name": "my-svc"}, "spec": {"ports": [{"name": "a-b", "port": 80}]}}
    )
    time.sleep(3)
    threading.Thread(target=cluster.watch, daemon=True).start()
    names = [name for name in SCENARIOS if re.search(pattern, name)]
    with concurrent.futures.ThreadPoolExecutor(jobs) as pool:
        results = dict(zip(names, pool.map(cluster.run, names)))
    for event in json.load(cluster.open(f"{cluster.base}/events"))["items"]:
        results.get(event["involvedObject"]["name"], {}).setdefault("events", []).append(event)
    node = json.load(cluster.open("nodes"))["items"][0]
    node["metadata"].pop("managedFields", None)
    results["node"] = {"before": node}
    results.update(over_time.run(node_lab, cluster, pattern))
    with open(path, "w") as file:
        json.dump(results, file)


def normalize(text):
    for pattern, replacement in [
        (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
        (r"[0-9a-f]{64}", "ID"),
        (r"ns-\d{10}", "NS"),
        (r"(?!1970)\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
        (r"\.\.\d{4}_[\d_.]+", "..DIR"),
        (r"10\.4[23]\.\d+\.\d+", "IP"),
        (r"kube-api-access-\w+", "TOKEN"),
    ]:
        text = re.sub(pattern, replacement, text)
    return text


def flatten(value, path=""):
    if isinstance(value, list):
        value = {v.get("type", v.get("name", i)) if isinstance(v, dict) else i: v for i, v in enumerate(value)}
    if not isinstance(value, dict) or not value:
        return [] if value is None else [f"{path}={json.dumps(value)}"]
    return sorted(line for key, item in value.items() for line in flatten(item, f"{path}.{key}"))


def sequences(statuses):
    """Returns the successive values of the phase, of each condition and of each container's state."""
    tracks = {}
    for status in statuses:
        now = {"phase": status.get("phase")}
        now.update({x["type"]: x["status"] + ":" + x.get("reason", "") for x in status.get("conditions", [])})
        for x in status.get("initContainerStatuses", []) + status.get("containerStatuses", []):
            state = "".join(v.get("reason", k) for k, v in x["state"].items())
            now[x["name"]] = f"{state}/{x['restartCount']}{'S' * x.get('started', 0)}{'R' * x['ready']}"
        for key, value in now.items():
            if tracks.setdefault(key, [value])[-1] != value:
                tracks[key].append(value)
    return [f"{key}: {' > '.join(values)}" for key, values in sorted(tracks.items())]


def sections(result):
    statuses = result.get("statuses", [])
    events = {
        f"{e['type']} {e['reason']} {e['involvedObject'].get('fieldPath', '')} {e.get('message')!r}"
        for e in result.get("events", [])
    }
    parts = {
        "status": flatten(result.get("before")),
        "deleted": flatten(statuses[-1:]),
        "seq": sequences(statuses),
        "event": sorted({normalize(e) for e in events}),
        "out": result.get("output", []),
        "end": [f"{result.get('gone')} {result.get('error')}"],
    }
    return {key: [normalize(line) for line in lines] for key, lines in parts.items()}


def print_details(first, second, pattern):
    found = {}
    for name in (name for name in first if name in second and re.search(pattern, name)):
        a, b = sections(first[name]), sections(second[name])
        for key in a:
            for line in list(difflib.unified_diff(a[key], b[key], n=0))[2:]:
                if not line.startswith("@@"):
                    found.setdefault(f"{key} {line}", []).append(name)
    previous = None
    for line, names in found.items():
        if names[0] != previous:
            print("==", previous := names[0])
        print(line, f"  [{len(names)}x: {' '.join(names[1:4])}]" if names[1:] else "")


def outcome(result):
    """Returns the parts of a result that do not depend on timing."""
    if "statuses" not in result:
        return result
    status = result["before"]
    facts = {"phase": status["phase"], "reason": status.get("reason"), "gone": result["gone"]}
    containers = status.get("initContainerStatuses", []) + status.get("containerStatuses", [])
    if not any(x["restartCount"] for x in containers):
        facts["ready"] = over_time.condition({"status": status})
    for x in containers:
        ended = x["lastState"].get("terminated") or x["state"].get("terminated")
        waiting = x["state"].get("waiting", {}).get("reason", "").replace("ImagePullBackOff", "ErrImagePull")
        facts[x["name"]] = ended["exitCode"] if ended else waiting
    return facts | {"commands": [line.split()[-1] for line in result["output"] if line.startswith("$ ")]}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("filter", nargs="?", default="", help="a regular expression for the scenarios' names")
    parser.add_argument("--kybern", default="kybern")
    parser.add_argument("--kubelet", default="kubelet")
    parser.add_argument("--name", default="kubelet", help="the dev cluster's name")
    parser.add_argument("--jobs", type=int, default=8, help="the number of pods at a time")
    parser.add_argument("--records", help="a directory for kubelet.json and kybern.json; existing ones are reused")
    parser.add_argument("--details", action="store_true")
    options = parser.parse_args()
    # A kubelet speaks SPDY; kube-apiserver would translate.
    os.environ["KUBECTL_REMOTE_COMMAND_WEBSOCKETS"] = "false"
    records = []
    with tempfile.TemporaryDirectory() as temporary:
        os.environ["KUBECACHEDIR"] = temporary
        os.makedirs(directory := options.records or temporary, exist_ok=True)
        for side, kubelet in [("kubelet", options.kubelet), ("kybern", None)]:
            if not os.path.exists(path := f"{directory}/{side}.json"):
                print("recording", side, flush=True)
                with lab.start(options.kybern, options.name, kubelet) as node_lab:
                    record(node_lab, path, options.filter, options.jobs)
            with open(path) as file:
                records.append(json.load(file))
    if options.details:
        print_details(*records, options.filter)
    names = [name for name in records[0] | records[1] if name != "node" and re.search(options.filter, name)]
    failed = 0
    for name in names:
        expected, actual = (outcome(side.get(name, {"failure": "not recorded"})) for side in records)
        if expected != actual or "failure" in expected:
            failed += name not in KNOWN
            print(f"{name}: {KNOWN.get(name, 'DIFFERS')}\n  kubelet: {expected}\n  kybern:  {actual}")
    print(f"{len(names)} scenarios, {failed} unexpected differences")
    return 1 if failed or not names else 0


if __name__ == "__main__":
    sys.exit(main())
