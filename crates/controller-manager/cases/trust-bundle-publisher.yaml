controller: kube-apiserver-serving-clustertrustbundle-publisher
objects:
  - {kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: CA}}
  - {apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, metadata: {name: "kubernetes.io:kube-apiserver-serving:old", uid: u}, spec: {signerName: kubernetes.io/kube-apiserver-serving, trustBundle: OLD}}
  - {apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, metadata: {name: "example.com:a:1", uid: u}, spec: {signerName: example.com/a, trustBundle: OTHER}}
cases:
  - {name: nothing changes while the CA is unknown, key: a, without: [ConfigMap kybern-certificates], want: []}
  - name: a new CA is published while the old bundle still exists
    key: a
    want: [{create: clustertrustbundles.certificates.k8s.io, object: {metadata: {name: "kubernetes.io:kube-apiserver-serving:4b650e5c4785025dee7bd65e"}, spec: {trustBundle: CA}}}]
  - name: the old bundle is deleted once the new one exists
    key: a
    objects: [{apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, metadata: {name: "kubernetes.io:kube-apiserver-serving:4b650e5c4785025dee7bd65e", uid: u}, spec: {signerName: kubernetes.io/kube-apiserver-serving, trustBundle: CA}}]
    want: [{delete: "clustertrustbundles.certificates.k8s.io kubernetes.io:kube-apiserver-serving:old"}]
  - name: a modified bundle is restored
    key: a
    without: ["ClusterTrustBundle kubernetes.io:kube-apiserver-serving:old"]
    objects: [{apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, metadata: {name: "kubernetes.io:kube-apiserver-serving:4b650e5c4785025dee7bd65e", uid: u}, spec: {signerName: kubernetes.io/kube-apiserver-serving, trustBundle: OTHER}}]
    want: [{patch: "clustertrustbundles.certificates.k8s.io kubernetes.io:kube-apiserver-serving:4b650e5c4785025dee7bd65e", with: {spec: {trustBundle: CA}}}]
