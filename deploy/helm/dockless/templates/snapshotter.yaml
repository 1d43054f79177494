{{- if and (include "dockless.hasAgents" .) .Values.snapshotter.enabled }}
{{- $snapshotter := .Values.snapshotter }}
{{- if include "dockless.switchesMachines" . }}
{{- $arguments := list (print "--data=" (clean .Values.agents.dataDir) "/agent") }}
{{- if ne $snapshotter.root "/var/lib/dockless-snapshotter" }}{{ $arguments = append $arguments (print "--snapshots=" $snapshotter.root) }}{{ end }}
{{- if eq $snapshotter.setup "undo" }}{{ $arguments = list "--undo" }}{{ end }}
# Installs the snapshotter and the holder as services of each machine.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "dockless.metadata" (list . "-switch" "-switch" nil) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "dockless.selector" (list . "-switch") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dockless.selector" (list . "-switch") | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      hostPID: true
      {{- include "dockless.placement" (list . .Values.agents) | nindent 6 }}
      initContainers: {{- include "dockless.switch" (list . $arguments) | nindent 8 }}
      containers:
        - name: done
          {{- include "dockless.image" . | nindent 10 }}
          {{- include "dockless.containerContext" dict | nindent 10 }}
          args: [kubernetes, pause]
          resources: {{- toYaml $snapshotter.resources | nindent 12 }}
      volumes: [{ name: machine, hostPath: { path: / } }]
{{- else }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "dockless.metadata" (list . "-snapshotter" "-snapshotter" nil) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "dockless.selector" (list . "-snapshotter") | nindent 6 }}
  {{- include "dockless.updateStrategy" (list . "-snapshotter") | nindent 2 }}
  template:
    metadata:
      labels: {{- include "dockless.selector" (list . "-snapshotter") | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      {{- include "dockless.placement" (list . .Values.agents) | nindent 6 }}
      containers:
        - name: snapshotter
          {{- include "dockless.image" . | nindent 10 }}
          securityContext: { privileged: true }
          args: [snapshotter, --data=/var/lib/dockless/agent, --root={{ $snapshotter.root }}]
          resources: {{- toYaml $snapshotter.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/dockless }
            - { name: socket, mountPath: /run/dockless-snapshotter }
            # containerd uses these paths and mounts.
            - { name: snapshots, mountPath: {{ $snapshotter.root | quote }}, mountPropagation: Bidirectional }
      volumes:
        - { name: data, hostPath: { path: {{ .Values.agents.dataDir | quote }}, type: DirectoryOrCreate } }
        - { name: socket, hostPath: { path: /run/dockless-snapshotter, type: DirectoryOrCreate } }
        - { name: snapshots, hostPath: { path: {{ $snapshotter.root | quote }}, type: DirectoryOrCreate } }
---
{{ include "dockless.holder" (list . "-holder" .Values.agents .Values.agents.dataDir "/agent") }}
{{- with $snapshotter.runtimeHandler }}
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {{- set (include "dockless.metadata" (list $ "" "-snapshotter" nil) | fromYaml) "name" . | toYaml | nindent 2 }}
handler: {{ . }}
{{- end }}
{{- end }}
{{- end }}
