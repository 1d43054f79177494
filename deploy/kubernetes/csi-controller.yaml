# Creates, grows and deletes volumes for claims: the sidecars of Kubernetes, with the node of the host they run on.
apiVersion: v1
kind: ServiceAccount
metadata: { name: dockless-csi, namespace: kube-system }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: dockless-csi }
rules:
  - { apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update] }
  - { apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch] }
  - { apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch] }
  - { apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch] }
  - { apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch] }
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotcontents], verbs: [get, list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: dockless-csi }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: dockless-csi }
subjects: [{ kind: ServiceAccount, name: dockless-csi, namespace: kube-system }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: dockless-csi, namespace: kube-system }
spec:
  strategy: { type: Recreate }
  selector:
    matchLabels: { app.kubernetes.io/name: dockless-csi }
  template:
    metadata:
      labels: { app.kubernetes.io/name: dockless-csi }
    spec:
      serviceAccountName: dockless-csi
      priorityClassName: system-cluster-critical
      # The kubelet sets this label when it has found the driver.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{ matchExpressions: [{ key: dockless/volumes, operator: Exists }] }]
      # Only root may open the socket.
      securityContext: { runAsUser: 0 }
      containers:
        - name: provisioner
          image: registry.k8s.io/sig-storage/csi-provisioner:v5.3.0
          args: [--csi-address=/csi/csi.sock, --extra-create-metadata, --timeout=2m]
          volumeMounts: [{ name: sockets, mountPath: /csi, readOnly: true }]
        - name: resizer
          image: registry.k8s.io/sig-storage/csi-resizer:v1.14.0
          args: [--csi-address=/csi/csi.sock, --handle-volume-inuse-error=false]
          volumeMounts: [{ name: sockets, mountPath: /csi, readOnly: true }]
      volumes:
        # The directory, because a node that restarts makes a new socket.
        - name: sockets
          hostPath: { path: /var/lib/kubelet/plugins/dockless, type: Directory }
