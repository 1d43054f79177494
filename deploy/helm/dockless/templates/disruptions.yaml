{{- if .Values.servers.enabled }}
# Most nodes must run, or pushes are refused.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "dockless.metadata" (list . "" "" nil) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dockless.selector" (list . "") | nindent 6 }}
{{- end }}
