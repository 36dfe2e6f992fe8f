controller: ttl-after-finished-controller
objects:
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: work, namespace: shop, uid: j, resourceVersion: "10"}
    spec: {ttlSecondsAfterFinished: 30, template: {spec: {containers: [{name: c, image: work}]}}}
    status: {conditions: [{type: Complete, status: "True", lastTransitionTime: "2030-01-01T00:00:00Z"}]}
cases:
  - name: a finished job is requeued for the end of its TTL
    key: shop/work
    at: 10
    want: [{requeue: 20}]
  - name: an expired job is deleted in the foreground
    key: shop/work
    at: 30
    want: [{delete: jobs.batch shop work, uid: j, propagation: Foreground}]
  - name: a TTL of zero is valid
    key: shop/work
    with: {Job work: {spec: {ttlSecondsAfterFinished: 0}}}
    want: [{delete: jobs.batch shop work}]
  - name: a job without a TTL is kept
    key: shop/work
    at: 99
    with: {Job work: {spec: {ttlSecondsAfterFinished: null}}}
    want: []
  - name: a running job is kept
    key: shop/work
    at: 99
    with: {Job work: {status: {conditions: [{type: Failed, status: "False"}]}}}
    want: []
  - name: a job that is being deleted is left alone
    key: shop/work
    at: 99
    with: {Job work: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: []
