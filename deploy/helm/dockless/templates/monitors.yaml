{{- if .Values.serviceMonitor.enabled }}
{{- $parts := list }}
{{- if .Values.servers.enabled }}{{ $parts = append $parts "" }}{{ end }}
{{- if include "dockless.hasAgents" . }}{{ $parts = append $parts "-agent" }}{{ end }}
{{- range $part := $parts }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- $metadata := include "dockless.metadata" (list $ $part $part nil) | fromYaml }}
  {{- merge $metadata (dict "labels" $.Values.serviceMonitor.labels) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "dockless.selector" (list $ $part) | nindent 6 }}
  endpoints:
    - port: registry
      path: /metrics
      interval: {{ $.Values.serviceMonitor.interval }}
      {{- if and (not $part) $.Values.tls.secretName }}
      scheme: https
      tlsConfig: {{- toYaml $.Values.serviceMonitor.tlsConfig | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
