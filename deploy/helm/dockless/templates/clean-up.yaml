{{- $agents := printf "%s-agent" (include "dockless.name" .) }}
{{- $events := list }}
{{- $isPrivileged := eq (include "dockless.podSecurity" .) "privileged" }}
{{- if include "dockless.hasAgents" . }}
{{- $events = list "post-delete" }}
{{- else if lookup "apps/v1" "DaemonSet" .Release.Namespace $agents }}
{{- $events = list "post-upgrade" "post-rollback" "post-delete" }}
{{- else if and $isPrivileged (or .Release.IsUpgrade (not (or .Values.token.value .Values.token.existingSecret)) (lookup "v1" "ServiceAccount" .Release.Namespace "default")) }}
{{- /* A later revision may have agents, and be rolled back to this one. */}}
{{- $events = list "post-rollback" "post-delete" }}
{{- end }}
{{- if and $events .Values.agents.cleanUp }}
{{- $name := printf "%s-clean-up" (include "dockless.name" .) }}
{{- $hook := dict "helm.sh/hook" (join "," $events) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $first := include "dockless.metadata" (list . "-clean-up" "-clean-up" $hook) }}
{{- $guard := ternary (list (print "--after=daemonsets/" $agents)) list .Values.rbac.create }}
{{- /* The Job must not be put on a machine that is down, as one that tolerates everything may be. */}}
{{- $tolerations := list (dict "key" "node-role.kubernetes.io/control-plane" "operator" "Exists") }}
{{- range concat (.Values.agents.tolerations | default list) (.Values.tolerations | default list) }}
{{- if and .key (not (hasPrefix "node.kubernetes.io/" .key)) }}{{ $tolerations = append $tolerations . }}{{ end }}
{{- end }}
# Once the agents are gone, a pod on each machine undoes what the machine has recorded for this release.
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
      serviceAccountName: {{ $name }}
      {{- /* On all machines, because earlier values may have selected others. */}}
      {{- include "dockless.placement" (list . (pick .Values.agents "priorityClassName" | merge (dict "tolerations" (list (dict "operator" "Exists"))))) | nindent 6 }}
      {{- include "dockless.podContext" (list false .Values.agents.podSecurityContext) | nindent 6 }}
      hostPID: true
      initContainers:
        {{- include "dockless.switch" (list . (prepend $guard "--undo")) | nindent 8 }}
        - name: clean
          {{- include "dockless.image" . | nindent 10 }}
          {{- include "dockless.containerContext" .Values.agents.securityContext | nindent 10 }}
          args: {{ concat (list "kubernetes" "clean" "--root=/host" (print "--release=" (include "dockless.release" .))) $guard | toJson }}
          resources: {{- toYaml .Values.agents.resources | nindent 12 }}
          volumeMounts: [{ name: machine, mountPath: /host, mountPropagation: HostToContainer }]
      containers:
        - name: done
          {{- include "dockless.image" . | nindent 10 }}
          {{- include "dockless.containerContext" dict | nindent 10 }}
          args: [kubernetes, pause]
          resources: {{- toYaml .Values.agents.resources | nindent 12 }}
      volumes: [{ name: machine, hostPath: { path: / } }]
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- $first | nindent 2 }}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $first | nindent 2 }}
rules: [{ apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ $name }}, {{ $agents }}], verbs: [get] }]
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
      {{- include "dockless.placement" (list . (dict "nodeSelector" .Values.agents.nodeSelector "tolerations" $tolerations)) | nindent 6 }}
      {{- include "dockless.podContext" (list true dict) | nindent 6 }}
      containers:
        - name: wait
          {{- include "dockless.image" . | nindent 10 }}
          {{- include "dockless.containerContext" dict | nindent 10 }}
          args: [kubernetes, wait, --optional, daemonsets/{{ $name }}]
          resources: {{- toYaml .Values.agents.resources | nindent 12 }}
{{- end }}
