{{- $name := include "dockless.name" . }}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata := include "dockless.metadata" (list . "" "" .Values.serviceAccount.annotations) | fromYaml }}
  {{- set $metadata "name" (include "dockless.serviceAccount" .) | toYaml | nindent 2 }}
{{- end }}
{{- if .Values.rbac.create }}
---
# A server asks whether it is still wanted, and `helm test` whether all pods are ready.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "dockless.metadata" (list . "" "" nil) | nindent 2 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get] }
  - { apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ $name }}-agent], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "dockless.metadata" (list . "" "" nil) | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ include "dockless.serviceAccount" . }}, namespace: {{ .Release.Namespace | quote }} }]
{{- end }}
