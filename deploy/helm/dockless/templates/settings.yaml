{{- if .Values.servers.enabled }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "dockless.metadata" (list . "" "" nil) | nindent 2 }}
data:
  # Not in the pod template, so that a change of `replicas` restarts no server.
  founders: {{ include "dockless.founders" . | quote }}
  {{- with .Values.config }}
  dockless.toml: |
    {{- . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if and (include "dockless.hasAgents" .) .Values.agents.config }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "dockless.metadata" (list . "-agent" "-agent" nil) | nindent 2 }}
data:
  dockless.toml: |
    {{- .Values.agents.config | nindent 4 }}
{{- end }}
