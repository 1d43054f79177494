{{- if .Values.servers.enabled }}
{{- $annotations := deepCopy (.Values.service.annotations | default dict) }}
{{- $isBehindIngress := and .Values.ingress.enabled .Values.tls.secretName }}
{{- if $isBehindIngress }}
{{- $annotations = merge $annotations (dict "traefik.ingress.kubernetes.io/service.serversscheme" "https") }}
{{- end }}
# What clients use. Each request may reach another node.
apiVersion: v1
kind: Service
metadata: {{- include "dockless.metadata" (list . "" "" $annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- /* Some load balancers refuse a Service with both families. */}}
  {{- if ne .Values.service.type "LoadBalancer" }}
  ipFamilyPolicy: PreferDualStack
  {{- end }}
  selector: {{- include "dockless.selector" (list . "") | nindent 4 }}
  ports:
    - { name: registry, port: {{ .Values.service.port }}, targetPort: registry{{ if $isBehindIngress }}, appProtocol: https{{ end }} }
---
# The names under which the nodes reach each other, also while they start.
apiVersion: v1
kind: Service
metadata: {{- include "dockless.metadata" (list . "-nodes" "" nil) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dockless.selector" (list . "") | nindent 4 }}
  ports:
    - { name: nodes, port: 5001, targetPort: nodes }
{{- end }}
{{- if include "dockless.hasAgents" . }}
---
# The name by which agents find each other, and Prometheus finds them.
apiVersion: v1
kind: Service
metadata: {{- include "dockless.metadata" (list . "-agents" "-agent" nil) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dockless.selector" (list . "-agent") | nindent 4 }}
  ports:
    - { name: peers, port: {{ .Values.agents.peerPort }}, targetPort: peers }
    - { name: registry, port: {{ .Values.agents.port }}, targetPort: registry }
{{- end }}
