# Partitionable devices
- name: a whole device excludes its partitions
  slices: &gpu
    - &counters {sharedCounters: [{name: gpu, counters: {memory: {value: 8Gi}, cores: {value: "3"}}}]}
    - devices:
        - {name: whole, consumesCounters: &whole [{counterSet: gpu, counters: {memory: {value: 8Gi}}}]}
        - {name: left, consumesCounters: &half [{counterSet: gpu, counters: {memory: {value: 4Gi}}}]}
        - {name: right, consumesCounters: *half}
  pods:
    - {requests: [{}], want: r0=whole}
    - {requests: [{}], want: cannot allocate all claims}
    - {requests: [{adminAccess: true, allocationMode: All}], want: r0=whole r0=left r0=right}
- name: backtracking returns the counters
  slices: *gpu
  pods:
    - {requests: [{count: 3}], want: cannot allocate all claims}
    - {requests: [{allocationMode: All}], want: cannot allocate all claims}
    - {requests: [{}, {}], want: r0=left r1=right}
- name: an allocated partition excludes the whole device, unless it is for admin access
  slices: *gpu
  allocated: [{device: left}, {device: whole, adminAccess: true}]
  pods: [{requests: [{}], want: r0=right}]
- name: every counter must suffice
  slices:
    - *counters
    - devices:
        - {name: d0, consumesCounters: &two-cores [{counterSet: gpu, counters: {memory: {value: 1Gi}, cores: {value: "2"}}}]}
        - {name: d1, consumesCounters: *two-cores}
        - {name: d2, consumesCounters: *half}
  pods: [{requests: [{count: 2}], want: r0=d0 r0=d2}]
- name: devices on different nodes share counters
  slices:
    - *counters
    - perDeviceNodeSelection: true
      devices:
        - {name: both, consumesCounters: *whole, nodeSelector: {nodeSelectorTerms: [&ab {matchExpressions: [{key: host, operator: In, values: [a, b]}]}]}}
        - {name: on-c, consumesCounters: *half, nodeName: c}
  pods:
    - {node: d, requests: [{}], want: cannot allocate all claims}
    - {node: b, requests: [{}], want: r0=both, want_nodes: *ab}
    - {node: c, requests: [{}], want: cannot allocate all claims}
- name: an unknown counter makes its pool invalid, but other pools are used
  slices:
    - {pool: {name: p, resourceSliceCount: 1}, devices: [{name: plain}, {name: part, consumesCounters: *half}]}
    - {pool: {name: q, resourceSliceCount: 1}, devices: [{name: other}]}
  pods:
    - {requests: [{allocationMode: All}], want: invalid resource pools were encountered}
    - {requests: [{}], want: r0=other}
    - {requests: [{}], want: invalid resource pools were encountered}
- name: a counter set in two slices
  slices: [*counters, *counters, {devices: [{name: d0}]}]
  pods: [{requests: [{}], want: invalid resource pools were encountered}]

# Consumable capacity
- name: shares add up to the capacity
  slices: &nics
    - devices:
        - {name: n0, allowMultipleAllocations: true, attributes: {port: {int: 0}}, capacity: {rate: {value: 10G}}}
        - {name: n1, allowMultipleAllocations: true, attributes: {port: {int: 1}}, capacity: {rate: {value: 10G}}}
  pods:
    - {requests: [&six {capacity: {requests: {rate: 6G}}}], want: r0=n0(6G)}
    - {requests: [*six], want: r0=n1(6G)}
    - {requests: [*six], want: cannot allocate all claims}
    - {requests: [{capacity: {requests: {d.io/rate: 4G}}}], want: r0=n0(4G)}
    - {requests: [{allocationMode: All, capacity: {requests: {rate: 4G}}}], want: cannot allocate all claims}
- name: without a request or a policy, a share is the whole capacity
  slices: *nics
  pods: [{requests: [{}, {}], want: r0=n0(10G) r1=n1(10G)}]
- name: requests share a device unless an attribute must be distinct
  slices: *nics
  pods:
    - {requests: [&one {capacity: {requests: {rate: 1G}}}, *one], want: r0=n0(1G) r1=n0(1G)}
    - {requests: [*one, *one], constraints: [{distinctAttribute: d.io/port}], want: r0=n0(1G) r1=n1(1G)}
    - {requests: [*one, *one, *one], constraints: [{distinctAttribute: d.io/port}], want: cannot allocate all claims}
    - {requests: [{count: 2, capacity: {requests: {rate: 1G}}}], want: r0=n0(1G) r0=n1(1G)}
- name: backtracking returns the capacity
  slices: *nics
  pods: [{requests: [&four {capacity: {requests: {rate: 4G}}}, *four, *six, *six], want: r0=n0(4G) r1=n1(4G) r2=n0(6G) r3=n1(6G)}]
- name: devices with different amounts left are both tried
  slices: *nics
  allocated: [{device: n1, shareID: s, consumedCapacity: {rate: 6G}}]
  pods: [{requests: [*four, {}], want: r0=n1(4G) r1=n0(10G)}]
- name: negative, huge and unknown requests
  slices: *nics
  pods:
    - {requests: [{capacity: {requests: {rate: -1G}}}], want: cannot allocate all claims}
    - {requests: [{capacity: {requests: {rate: 100E}}}], want: cannot allocate all claims}
    - {requests: [{capacity: {requests: {size: "1"}}}], want: cannot allocate all claims}
- name: a range with steps
  slices:
    - devices:
        - {name: d, allowMultipleAllocations: true, capacity: {memory: {value: 64Gi, requestPolicy: {default: 3Gi, validRange: {min: 1Gi, max: 7Gi, step: 2Gi}}}}}
  pods:
    - {requests: [{}], want: r0=d(3Gi)}
    - {requests: [{capacity: {requests: {memory: 1Mi}}}], want: r0=d(1Gi)}
    - {requests: [{capacity: {requests: {memory: 4Gi}}}], want: r0=d(5Gi)}
    - {requests: [{capacity: {requests: {memory: 7Gi}}}], want: r0=d(7Gi)}
    - {requests: [{capacity: {requests: {memory: 7169Mi}}}], want: cannot allocate all claims}
    - {requests: [{capacity: {requests: {memory: 100E}}}], want: cannot allocate all claims}
- name: valid values, and a second capacity with a default
  slices:
    - devices:
        - name: d
          allowMultipleAllocations: true
          capacity:
            cores: {value: "64", requestPolicy: {default: "2", validValues: ["2", "8"]}}
            users: {value: "2", requestPolicy: {default: "1"}}
  pods:
    - {requests: [{capacity: {requests: {cores: "9"}}}], want: cannot allocate all claims}
    - {requests: [{capacity: {requests: {cores: "3"}}}, {}], want: r0=d(8+1) r1=d(2+1)}
    - {requests: [{}], want: cannot allocate all claims}
- name: a device whose allowMultipleAllocations has changed stays in use
  slices: [{devices: [{name: now-shared, allowMultipleAllocations: true}, {name: now-exclusive}]}]
  allocated: [{device: now-shared}, {device: now-exclusive, shareID: s}]
  pods: [{requests: [{}], want: cannot allocate all claims}]
- name: all shares of a partition consume its counters once
  slices:
    - *counters
    - devices:
        - {name: left, allowMultipleAllocations: true, consumesCounters: *half}
        - {name: whole, consumesCounters: *whole}
        - {name: right, consumesCounters: *half}
  pods:
    - {requests: [{}, {}, {}], want: r0=left() r1=left() r2=left()}
    - {requests: [{count: 2}], want: r0=left() r0=right}

# Binding conditions
- name: devices with binding conditions come last, and can bind to the node
  slices:
    - pool: {name: fabric, resourceSliceCount: 1}
      allNodes: true
      devices: [{name: remote, bindsToNode: true, bindingConditions: [Attached], bindingFailureConditions: [Failed]}]
    - {pool: {name: local, resourceSliceCount: 1}, devices: [{name: local}]}
  pods:
    - {requests: [{}], want: r0=local}
    - {requests: [{}], want: r0=remote, want_nodes: {matchFields: [{key: metadata.name, operator: In, values: [a]}]}}

# Taint rules
- name: rules taint the devices that they select
  slices: [{devices: [{name: d0}, {name: d1}, {name: d2}]}]
  rules:
    - {deviceSelector: {driver: d.io, pool: p, device: d0}, taint: {key: a, effect: NoSchedule}}
    - {deviceSelector: {device: d1}, taint: {key: b, effect: NoExecute}}
    - {deviceSelector: {pool: q}, taint: {key: c, effect: NoSchedule}}
    - {deviceSelector: {driver: e.io}, taint: {key: c, effect: NoSchedule}}
    - {deviceSelector: {}, taint: {key: c, effect: None}}
    - {taint: {key: c, effect: NoSchedule}}
  pods:
    - {requests: [{allocationMode: All}], want: cannot allocate all claims}
    - {requests: [{}], want: r0=d2}
    - {requests: [{adminAccess: true}], want: r0=d2}
    - {requests: [{tolerations: [{key: b, operator: Exists}]}], want: r0=d1}
