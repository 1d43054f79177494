{{- $root := . }}
{{- $secrets := dict }}
{{- if .Values.servers.enabled }}{{ $_ := set $secrets "-token" .Values.token }}{{ end }}
{{- if or .Values.servers.enabled (include "dockless.hasAgents" .) }}{{ $_ := set $secrets "-agent-token" .Values.agents.token }}{{ end }}
{{- if .Values.csi.enabled }}{{ $_ := set $secrets "-volumes-token" .Values.csi.token }}{{ end }}
{{- range $suffix, $token := $secrets }}
{{- if not $token.existingSecret }}
{{- $stored := lookup "v1" "Secret" $root.Release.Namespace (print (include "dockless.name" $root) $suffix) | dig "data" "token" "" | b64dec }}
---
# It outlives the release, like the claims whose data needs it.
apiVersion: v1
kind: Secret
metadata: {{- include "dockless.metadata" (list $root $suffix "" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
stringData:
  token: {{ $token.value | default $stored | default (randBytes 32 | sha256sum) | quote }}
{{- end }}
{{- end }}
