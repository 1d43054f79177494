{{- if .Values.csi.enabled }}
{{- $name := printf "%s-csi" (include "dockless.name" .) }}
{{- $metadata := include "dockless.metadata" (list . "-csi" "-csi" nil) }}
{{- $ofDriver := set (fromYaml $metadata) "name" "dockless" | toYaml }}
# The same as deploy/kubernetes. csi-nodes.yaml has the driver.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {{- $ofDriver | nindent 2 }}
spec:
  attachRequired: false
  fsGroupPolicy: File
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{- $ofDriver | nindent 2 }}
provisioner: dockless
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
{{- if .Values.csi.snapshots }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {{- $ofDriver | nindent 2 }}
driver: dockless
deletionPolicy: Delete
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{- $metadata | nindent 2 }}
rules:
  - { apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update] }
  - { apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch] }
  - { apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch] }
  - { apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch] }
  - { apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch] }
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotcontents], verbs: [get, list] }
  {{- if .Values.csi.snapshots }}
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch] }
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [watch, update, patch] }
  - { apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }} }]
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- $metadata | nindent 2 }}
spec:
  strategy: { type: Recreate }
  selector:
    matchLabels: {{- include "dockless.selector" (list . "-csi") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dockless.selector" (list . "-csi") | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "dockless.placement" (list . (pick .Values "tolerations" "priorityClassName")) | nindent 6 }}
      # The kubelet sets this label when it has found the driver.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{ matchExpressions: [{ key: dockless/volumes, operator: Exists }] }]
      # Only root may open the socket.
      {{- include "dockless.podContext" (list false (dict "runAsUser" 0)) | nindent 6 }}
      containers:
        - name: provisioner
          image: {{ .Values.csi.provisionerImage | quote }}
          {{- include "dockless.containerContext" dict | nindent 10 }}
          args: [--csi-address=/csi/csi.sock, --extra-create-metadata, --timeout=2m]
          volumeMounts: [{ name: sockets, mountPath: /csi, readOnly: true }]
        - name: resizer
          image: {{ .Values.csi.resizerImage | quote }}
          {{- include "dockless.containerContext" dict | nindent 10 }}
          args: [--csi-address=/csi/csi.sock, --handle-volume-inuse-error=false]
          volumeMounts: [{ name: sockets, mountPath: /csi, readOnly: true }]
        {{- if .Values.csi.snapshots }}
        - name: snapshotter
          image: {{ .Values.csi.snapshotterImage | quote }}
          {{- include "dockless.containerContext" dict | nindent 10 }}
          args: [--csi-address=/csi/csi.sock, --timeout=10m]
          volumeMounts: [{ name: sockets, mountPath: /csi, readOnly: true }]
        {{- end }}
      volumes:
        # The directory, because a node that restarts makes a new socket.
        - { name: sockets, hostPath: { path: "{{ .Values.csi.kubelet }}/plugins/dockless", type: Directory } }
{{- end }}
