controller: ttl-after-finished-controller
objects:
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: work, namespace: shop, uid: j, resourceVersion: "10"}
    spec: {ttlSecondsAfterFinished: 30, template: {spec: {containers: [{name: c, image: work}]}}}
    status: {conditions: [{type: Complete, status: "True", lastTransitionTime: "2030-01-01T00:00:00Z"}]}
cases:
  - name: a finished job is looked at again when its time is up
    key: shop/work
    at: 10
    want: [{requeue: 20}]
  - name: then it goes, and its pods first
    key: shop/work
    at: 30
    want: [{delete: jobs.batch shop work, uid: j, propagation: Foreground}]
  - name: a time of nothing is a time
    key: shop/work
    with: {Job work: {spec: {ttlSecondsAfterFinished: 0}}}
    want: [{delete: jobs.batch shop work}]
  - name: without a time it stays
    key: shop/work
    at: 99
    with: {Job work: {spec: {ttlSecondsAfterFinished: null}}}
    want: []
  - name: a job that runs stays
    key: shop/work
    at: 99
    with: {Job work: {status: {conditions: [{type: Failed, status: "False"}]}}}
    want: []
  - name: a job on its way out is left alone
    key: shop/work
    at: 99
    with: {Job work: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: []
