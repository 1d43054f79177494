{{- if and .Values.servers.enabled .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "dockless.metadata" (list . "" "" nil) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "dockless.selector" (list . "") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 5001 }]
      from:
        - podSelector:
            matchLabels: {{- include "dockless.selector" (list . "") | nindent 14 }}
    - ports: [{ port: 5000 }]
      {{- with .Values.networkPolicy.from }}
      from:
        - podSelector:
            matchLabels: {{- include "dockless.selector" (list $ "-test") | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
