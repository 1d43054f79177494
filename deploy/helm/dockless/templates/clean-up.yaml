{{- if and (include "dockless.hasAgents" .) .Values.agents.cleanUp }}
{{- $name := printf "%s-clean-up" (include "dockless.name" .) }}
{{- $hook := dict "helm.sh/hook" "post-delete" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $first := include "dockless.metadata" (list . "-clean-up" "-clean-up" $hook) }}
# After an uninstall, a pod on each machine puts back containerd's files and deletes the cache.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- $first | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "dockless.selector" (list . "-clean-up") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dockless.selector" (list . "-clean-up") | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      {{- include "dockless.placement" (list . .Values.agents) | nindent 6 }}
      {{- include "dockless.podContext" (list false .Values.agents.podSecurityContext) | nindent 6 }}
      {{- $isSwitched := include "dockless.switchesMachines" . }}
      {{- if $isSwitched }}
      hostPID: true
      {{- end }}
      initContainers:
        {{- if $isSwitched }}
        {{- include "dockless.switch" (list . true) | nindent 8 }}
        {{- end }}
        - name: clean
          {{- include "dockless.image" . | nindent 10 }}
          {{- include "dockless.containerContext" .Values.agents.securityContext | nindent 10 }}
          args: [kubernetes, clean, --root=/host, --data=/host/etc/dockless/agent]
          resources: {{- toYaml .Values.agents.resources | nindent 12 }}
          volumeMounts: {{- include "dockless.hostMounts" . | nindent 12 }}
      containers:
        - name: done
          {{- include "dockless.image" . | nindent 10 }}
          {{- include "dockless.containerContext" dict | nindent 10 }}
          args: [kubernetes, pause]
          resources: {{- toYaml .Values.agents.resources | nindent 12 }}
      volumes: {{- include "dockless.hostVolumes" . | nindent 8 }}
        {{- if $isSwitched }}
        - { name: machine, hostPath: { path: / } }
        {{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- $first | nindent 2 }}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $first | nindent 2 }}
rules: [{ apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ $name }}], verbs: [get] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $first | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }} }]
{{- end }}
---
# Helm waits for a Job, but not for a DaemonSet. A machine that is down does not fail the uninstall.
apiVersion: batch/v1
kind: Job
metadata: {{- include "dockless.metadata" (list . "-clean-up" "-clean-up" (merge (dict "helm.sh/hook-weight" "1") $hook)) | nindent 2 }}
spec:
  template:
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      {{- include "dockless.placement" (list . (pick .Values.agents "nodeSelector" "tolerations")) | nindent 6 }}
      {{- include "dockless.podContext" (list true dict) | nindent 6 }}
      containers:
        - name: wait
          {{- include "dockless.image" . | nindent 10 }}
          {{- include "dockless.containerContext" dict | nindent 10 }}
          args: [kubernetes, wait, --optional, daemonsets/{{ $name }}]
          resources: {{- toYaml .Values.agents.resources | nindent 12 }}
{{- end }}
