# Takes a snapshot for each VolumeSnapshot of the class `dockless`.
# It needs the definitions and the snapshot controller of Kubernetes' external-snapshotter, and ../csi-controller.yaml.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: { name: dockless }
driver: dockless
deletionPolicy: Delete
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: dockless-csi-snapshots }
rules:
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch] }
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch] }
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: dockless-csi-snapshots }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: dockless-csi-snapshots }
subjects: [{ kind: ServiceAccount, name: dockless-csi, namespace: kube-system }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: dockless-csi-snapshots, namespace: kube-system }
spec:
  strategy: { type: Recreate }
  selector:
    matchLabels: { app.kubernetes.io/name: dockless-csi-snapshots }
  template:
    metadata:
      labels: { app.kubernetes.io/name: dockless-csi-snapshots }
    spec:
      serviceAccountName: dockless-csi
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{ matchExpressions: [{ key: dockless/volumes, operator: Exists }] }]
      # Only root may open the socket.
      securityContext: { runAsUser: 0 }
      containers:
        - name: snapshotter
          image: registry.k8s.io/sig-storage/csi-snapshotter:v8.4.0
          args: [--csi-address=/csi/csi.sock, --timeout=10m]
          volumeMounts: [{ name: sockets, mountPath: /csi, readOnly: true }]
      volumes:
        - name: sockets
          hostPath: { path: /var/lib/kubelet/plugins/dockless, type: Directory }
