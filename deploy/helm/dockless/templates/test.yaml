{{- $name := include "dockless.name" . }}
{{- $hasAgents := include "dockless.hasAgents" . }}
{{- if or .Values.servers.enabled $hasAgents }}
# `helm test`: all pods are ready, and the cluster takes changes through its Service.
apiVersion: v1
kind: Pod
metadata: {{- include "dockless.metadata" (list . "-test" "-test" (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded")) | nindent 2 }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "dockless.serviceAccount" . }}
  {{- include "dockless.placement" (list . (pick .Values "nodeSelector" "tolerations")) | nindent 2 }}
  {{- include "dockless.podContext" (list true dict) | nindent 2 }}
  containers:
    - name: test
      {{- include "dockless.image" . | nindent 6 }}
      {{- include "dockless.containerContext" dict | nindent 6 }}
      args:
        - kubernetes
        - wait
        {{- if .Values.servers.enabled }}
        - statefulsets/{{ $name }}
        - --url={{ include "dockless.url" . }}/readyz
        {{- end }}
        {{- if $hasAgents }}
        - daemonsets/{{ $name }}-agent
        {{- end }}
      resources: {{- toYaml .Values.resources | nindent 8 }}
{{- end }}
