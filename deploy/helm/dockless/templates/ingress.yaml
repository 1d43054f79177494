{{- if and .Values.servers.enabled .Values.ingress.enabled }}
{{- $name := include "dockless.name" . -}}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{- include "dockless.metadata" (list . "" "" .Values.ingress.annotations) | nindent 2 }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .Values.ingress.tlsSecretName }}
  tls:
    - hosts: [{{ $.Values.ingress.host | quote }}]
      secretName: {{ . }}
  {{- end }}
  rules:
    - host: {{ .Values.ingress.host | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ $name }}
                port: { name: registry }
{{- end }}
