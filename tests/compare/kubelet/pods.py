"""Scenarios of one pod each: its spec, the seconds to wait for it, and kubectl commands to run before its deletion."""

import json

IMAGE = "kybern.local/web:1"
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
        readinessProbe={"httpGet": {"port": 8080, "path": "d?x=a"}, "initialDelaySeconds": 2, **FAST},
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
