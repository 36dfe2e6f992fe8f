controller: resourcequota-controller
objects:
  - {kind: ResourceQuota, metadata: {name: q, namespace: shop, uid: q, resourceVersion: "4"}, spec: {hard: {pods: "5", requests.cpu: "2", requests.memory: 1Gi, count/deployments.apps: "3", count/unknowns.example.com: "1", resourcequotas: "1"}}}
  - {kind: Pod, metadata: {name: a, namespace: shop, uid: a}, spec: {containers: [{name: c, resources: {requests: {cpu: 300m, memory: 256Mi}}}]}}
  - {kind: Pod, metadata: {name: b, namespace: shop, uid: b}, spec: {containers: [{name: c, resources: {requests: {cpu: 200m}}}]}, status: {phase: Running}}
  - {kind: Pod, metadata: {name: done, namespace: shop, uid: c}, spec: {containers: [{name: c, resources: {requests: {cpu: "9"}}}]}, status: {phase: Succeeded}}
  - {kind: Pod, metadata: {name: other, namespace: else, uid: d}, spec: {containers: [{name: c}]}}
  - {apiVersion: apps/v1, kind: Deployment, metadata: {name: d, namespace: shop, uid: e}}
cases:
  - name: usage is counted for the limited resources
    key: shop/q
    want:
      - patch: resourcequotas shop q /status
        with:
          metadata: {resourceVersion: "4"}
          status:
            hard: {pods: "5", requests.cpu: "2", requests.memory: 1Gi, count/deployments.apps: "3", count/unknowns.example.com: "1", resourcequotas: "1"}
            used: {pods: "2", requests.cpu: 500m, requests.memory: 256Mi, count/deployments.apps: "1", resourcequotas: "1"}
  - name: an up-to-date status is left alone
    key: shop/q
    with: {ResourceQuota q: {spec: {hard: {pods: "5", requests.cpu: null, requests.memory: null, count/deployments.apps: null, count/unknowns.example.com: null, resourcequotas: null}}, status: {hard: {pods: "5"}, used: {pods: "2"}}}}
    want: []
  - name: a scoped quota counts only matching objects
    key: shop/q
    with: {ResourceQuota q: {spec: {hard: {requests.cpu: null, requests.memory: null, count/deployments.apps: null, count/unknowns.example.com: null, resourcequotas: null}, scopes: [BestEffort]}}}
    want: [{patch: resourcequotas shop q /status, with: {status: {hard: {pods: "5"}, used: {pods: "0"}}}}]
  - name: a terminating pod counts until its deadline
    key: shop/q
    at: 45
    with: {Pod a: {metadata: {deletionTimestamp: "2030-01-01T00:00:30Z", deletionGracePeriodSeconds: 30}}}
    want: [{with: {status: {used: {pods: "2", requests.cpu: 500m}}}}, {requeue: 15}]
  - name: a pod that is stuck terminating counts only as an object
    key: shop/q
    at: 61
    with:
      Pod a: {metadata: {deletionTimestamp: "2030-01-01T00:00:30Z", deletionGracePeriodSeconds: 30}}
      ResourceQuota q: {spec: {hard: {count/pods: "9"}}}
    want: [{with: {status: {used: {pods: "1", requests.cpu: 200m, requests.memory: "0", count/pods: "3"}}}}]
