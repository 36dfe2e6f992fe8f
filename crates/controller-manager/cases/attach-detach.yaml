controller: attachdetach-controller
objects:
  - {kind: Node, metadata: {name: n1, uid: n1, resourceVersion: "7"}, status: {conditions: [{type: Ready, status: "True"}]}}
  - {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: d.io, uid: d}, spec: {attachRequired: true}}
  - kind: PersistentVolume
    metadata: {name: v, uid: v, resourceVersion: "8"}
    spec: {accessModes: [ReadWriteOnce], csi: {driver: d.io, volumeHandle: h}, claimRef: {namespace: shop, name: data, uid: c}}
  - kind: PersistentVolumeClaim
    metadata: {name: data, namespace: shop, uid: c, annotations: {pv.kubernetes.io/bind-completed: "yes"}}
    spec: {volumeName: v}
  - kind: Pod
    metadata: {name: p, namespace: shop, uid: p}
    spec: {nodeName: n1, volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}
    status: {phase: Pending}
cases:
  - name: a pod's volume is attached to its node
    key: n1
    want:
      - batch:
          - create: volumeattachments.storage.k8s.io
            object:
              metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7}
              spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}
  - name: without a CSIDriver volumes are attached as well
    key: n1
    without: [CSIDriver d.io]
    want: [{batch: [{create: volumeattachments.storage.k8s.io}]}]
  - name: a driver may need no attachments
    key: n1
    with: {CSIDriver d.io: {spec: {attachRequired: false}}}
    want: []
  - name: nothing is attached to a node without a Node object
    key: n1
    without: [Node n1]
    want: []
  - name: the volume of a claim that is not bound yet is not attached
    key: n1
    with: {PersistentVolumeClaim data: {metadata: {annotations: null}}}
    want: []
  - name: the volume of another claim with this name is not attached
    key: n1
    with: {PersistentVolume v: {spec: {claimRef: {uid: older}}}}
    want: []
  - name: a driver has two minutes to attach a volume
    key: n1
    at: 30
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a, creationTimestamp: "2030-01-01T00:00:00Z"}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: false}}]
    want: [{requeue: 90}]
  - name: an attach timeout is reported
    key: n1
    at: 120
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a, creationTimestamp: "2030-01-01T00:00:00Z"}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: false}}]
    want:
      - {event: "Warning FailedAttachVolume: AttachVolume.Attach failed for volume \"v\" : timed out waiting for external-attacher of d.io CSI driver to attach volume h"}
      - {requeue: 120}
  - name: a driver's error is reported
    key: n1
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: false, attachError: {time: "2030-01-01T00:00:00Z", message: no such disk}}}]
    want: [{event: "Warning FailedAttachVolume: AttachVolume.Attach failed for volume \"v\" : no such disk"}]
  - name: a driver's error is reported only once
    key: n1
    before: [0]
    at: 1
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: false, attachError: {time: "2030-01-01T00:00:00Z", message: no such disk}}}]
    want: []
  - name: when the volume is attached the node may mount it
    key: n1
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want:
      - patch: nodes n1 /status
        with: {metadata: {resourceVersion: "7"}, status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}]}}
      - {event: "Normal SuccessfulAttachVolume: AttachVolume.Attach succeeded for volume \"v\" "}
  - name: an attached volume needs no further action
    key: n1
    with: {Node n1: {status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}], volumesInUse: ["kubernetes.io/csi/d.io^h"]}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: []
  - name: a volume that a healthy node still uses stays attached
    key: n1
    before: [0]
    at: 9999
    without: [Pod p]
    with: {Node n1: {status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}], volumesInUse: ["kubernetes.io/csi/d.io^h"]}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: []
  - name: an unmounted volume is detached, if the node has not changed in the meantime
    key: n1
    without: [Pod p]
    with: {Node n1: {status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}]}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want:
      - patch: nodes n1 /status
        with: {metadata: {resourceVersion: "7"}, status: {volumesAttached: null}}
      - batch: [{delete: volumeattachments.storage.k8s.io csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}]
  - name: a terminated pod needs no volume
    key: n1
    with: {Pod p: {status: {phase: Succeeded}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: false}}]
    want: [{patch: nodes n1 /status}, {batch: [{delete: volumeattachments.storage.k8s.io csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7}]}]
  - name: a deleted pod needs its volume while a container is running
    key: n1
    with:
      Pod p: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}, status: {phase: Running, containerStatuses: [{name: c, state: {running: {}}}]}}
      Node n1: {status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}]}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: []
  - name: a node that does not respond has six minutes to return
    key: n1
    before: [0]
    at: 359
    without: [Pod p]
    with: {Node n1: {status: {conditions: [{type: Ready, status: Unknown}], volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}], volumesInUse: ["kubernetes.io/csi/d.io^h"]}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: [{requeue: 1}]
  - name: an unresponsive node's volumes are force-detached after six minutes
    key: n1
    before: [0]
    at: 360
    without: [Pod p]
    with: {Node n1: {status: {conditions: [{type: Ready, status: Unknown}], volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}], volumesInUse: ["kubernetes.io/csi/d.io^h"]}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: [{patch: nodes n1 /status}, {batch: [{delete: volumeattachments.storage.k8s.io csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7}]}]
  - name: a failed forced detach is retried soon
    key: n1
    before: [0, 360]
    at: 361
    without: [Pod p]
    with: {Node n1: {status: {conditions: [{type: Ready, status: Unknown}], volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}], volumesInUse: ["kubernetes.io/csi/d.io^h"]}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: [{patch: nodes n1 /status}, {batch: [{delete: volumeattachments.storage.k8s.io csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7}]}]
  - name: the volumes of an out-of-service node are detached immediately
    key: n1
    without: [Pod p]
    with: {Node n1: {spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}, status: {conditions: [{type: Ready, status: Unknown}], volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}], volumesInUse: ["kubernetes.io/csi/d.io^h"]}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: [{patch: nodes n1 /status}, {batch: [{delete: volumeattachments.storage.k8s.io csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7}]}]
  - name: an attachment of a node without a Node object stays for six minutes
    key: n1
    without: [Pod p, Node n1]
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: [{requeue: 360}]
  - name: an attachment without a Node is deleted once the server confirms that the Node is gone
    key: n1
    before: [0]
    at: 400
    without: [Pod p, Node n1]
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: [{require-absent: nodes n1}, {batch: [{delete: volumeattachments.storage.k8s.io csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7}]}]
  - name: an attachment whose PersistentVolume is gone is matched through the Node's status
    key: n1
    without: [Pod p, PersistentVolume v]
    with: {Node n1: {status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}], volumesInUse: ["kubernetes.io/csi/d.io^h"]}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: []
  - name: attachments created by others are left alone
    key: n1
    without: [Pod p]
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: by-hand, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: []
  - name: an exclusive volume is not attached to a second node
    key: n1
    objects:
      - {kind: Pod, metadata: {name: q, namespace: shop, uid: q}, spec: {nodeName: n2, volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}, status: {phase: Running}}
      - {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-898c6aec1419c2fda29b8e4d311647ca5225ff5661507cb898296231389f8157, uid: a}, spec: {attacher: d.io, nodeName: n2, source: {persistentVolumeName: v}}, status: {attached: true}}
    want: [{event: "Warning FailedAttachVolume: Multi-Attach error for volume \"v\" Volume is already used by pod(s) q"}]
  - name: an exclusive volume is not attached while another node still has it without a pod
    key: n1
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-898c6aec1419c2fda29b8e4d311647ca5225ff5661507cb898296231389f8157, uid: a}, spec: {attacher: d.io, nodeName: n2, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: [{event: "Warning FailedAttachVolume: Multi-Attach error for volume \"v\" Volume is already exclusively attached to one node and can't be attached to another"}]
  - name: no event is recorded while the volume is being detached from the other node
    key: n1
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-898c6aec1419c2fda29b8e4d311647ca5225ff5661507cb898296231389f8157, uid: a, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [x]}, spec: {attacher: d.io, nodeName: n2, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: []
  - name: if an exclusive volume is attached to two nodes nevertheless, the first may mount it
    key: n1
    objects:
      - {kind: Node, metadata: {name: n2, uid: n2}}
      - {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}
      - {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-898c6aec1419c2fda29b8e4d311647ca5225ff5661507cb898296231389f8157, uid: b}, spec: {attacher: d.io, nodeName: n2, source: {persistentVolumeName: v}}, status: {attached: true}}
    want:
      - patch: nodes n1 /status
        with: {status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}]}}
      - {event: "Normal SuccessfulAttachVolume: AttachVolume.Attach succeeded for volume \"v\" "}
  - name: if an exclusive volume is attached to two nodes, the second may not mount it
    key: n1
    objects:
      - {kind: Node, metadata: {name: n2, uid: n2}, status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}]}}
      - {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}
      - {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-898c6aec1419c2fda29b8e4d311647ca5225ff5661507cb898296231389f8157, uid: b}, spec: {attacher: d.io, nodeName: n2, source: {persistentVolumeName: v}}, status: {attached: true}}
    want: [{event: "Warning FailedAttachVolume: Multi-Attach error for volume \"v\" Volume is already exclusively attached to one node and can't be attached to another"}]
  - name: a second node may mount a shared volume
    key: n1
    with: {PersistentVolume v: {spec: {accessModes: [ReadWriteMany]}}}
    objects:
      - {kind: Node, metadata: {name: n2, uid: n2}, status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}]}}
      - {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}
      - {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-898c6aec1419c2fda29b8e4d311647ca5225ff5661507cb898296231389f8157, uid: b}, spec: {attacher: d.io, nodeName: n2, source: {persistentVolumeName: v}}, status: {attached: true}}
    want:
      - patch: nodes n1 /status
        with: {status: {volumesAttached: [{name: "kubernetes.io/csi/d.io^h", devicePath: ""}]}}
      - {event: "Normal SuccessfulAttachVolume: AttachVolume.Attach succeeded for volume \"v\" "}
  - name: a shared volume is attached to every node that needs it
    key: n1
    with: {PersistentVolume v: {spec: {accessModes: [ReadWriteOnce, ReadWriteMany]}}}
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-898c6aec1419c2fda29b8e4d311647ca5225ff5661507cb898296231389f8157, uid: a}, spec: {attacher: d.io, nodeName: n2, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: [{batch: [{create: volumeattachments.storage.k8s.io}]}]
  - name: a volume that is needed again is not reattached until it is detached
    key: n1
    objects: [{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-202c2f4c47134aaed0758f8535f7b9fb0e1cb22d855172b2a00ba063f1c3d2b7, uid: a, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [x]}, spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: v}}, status: {attached: true}}]
    want: []
