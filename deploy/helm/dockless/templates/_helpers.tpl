{{/* A Service begins with a letter and has no dots. A StatefulSet with more than 52 characters gets no pods. */}}
{{- define "dockless.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-dockless") (contains "dockless" .Release.Name) }}
{{- if regexMatch "^[a-z][-a-z0-9]{0,51}$" $name }}{{ $name }}
{{- else }}dockless-{{ replace "." "-" .Release.Name | trunc 34 | trimAll "-" }}-{{ sha256sum .Release.Name | trunc 8 }}
{{- end }}
{{- end }}

{{/* The labels that select the pods of a part. Takes the root and the suffix of the part; the servers have none. */}}
{{- define "dockless.selector" -}}
app.kubernetes.io/name: dockless{{ index . 1 }}
app.kubernetes.io/instance: {{ (index . 0).Release.Name | quote }}
{{- end }}

{{/* The metadata of a resource. Takes the root, the suffix of its name, the suffix of its part, and annotations. */}}
{{- define "dockless.metadata" -}}
{{- $root := index . 0 -}}
name: {{ include "dockless.name" $root }}{{ index . 1 }}
{{- with merge (dict) (index . 3 | default dict) ($root.Values.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
labels:
  {{- include "dockless.selector" (list $root (index . 2)) | nindent 2 }}
  app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
  {{- with $root.Values.commonLabels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- define "dockless.image" -}}
{{- $image := .Values.image -}}
{{- $tag := $image.tag | default .Chart.AppVersion -}}
image: "{{ $image.repository }}{{ if $image.digest }}@{{ $image.digest }}{{ else }}:{{ $tag }}{{ end }}"
imagePullPolicy: {{ $image.pullPolicy }}
{{- end }}

{{- define "dockless.founders" -}}
{{- $name := include "dockless.name" . -}}
{{- range $i := until (int .Values.replicas) }}{{ if $i }},{{ end }}{{ $name }}-{{ $i }}.{{ $name }}-nodes{{ end }}
{{- end }}

{{/* The host name of a pod for the name of its machine, which may have dots and be longer. */}}
{{- define "dockless.hostname" -}}
{{ if le (len .) 63 }}{{ replace "." "-" . }}{{ else }}{{ trunc 54 . | replace "." "-" }}-{{ sha256sum . | trunc 8 }}{{ end }}
{{- end }}

{{- define "dockless.tokenSecret" -}}
{{ .Values.token.existingSecret | default (printf "%s-token" (include "dockless.name" .)) }}
{{- end }}

{{- define "dockless.agentSecret" -}}
{{ .Values.agents.token.existingSecret | default (printf "%s-agent-token" (include "dockless.name" .)) }}
{{- end }}

{{- define "dockless.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (ternary (include "dockless.name" .) "default" .Values.serviceAccount.create) }}
{{- end }}

{{/* The address of the Service, which is also the name of the registry in images. */}}
{{- define "dockless.url" -}}
{{ if .Values.tls.secretName }}https{{ else }}http{{ end }}://{{ include "dockless.name" . }}.{{ .Release.Namespace }}.svc:{{ .Values.service.port }}
{{- end }}

{{- define "dockless.podSecurity" -}}
{{- if .Values.podSecurity }}{{ .Values.podSecurity }}{{ else -}}
{{ lookup "v1" "Namespace" "" .Release.Namespace | dig "metadata" "labels" "pod-security.kubernetes.io/enforce" "privileged" }}
{{- end }}
{{- end }}

{{/*
Not empty if there are agents. Values with a token may be older than agents, and keep their meaning. Running agents stay
until `agents.enabled` is false, because the machines pull through them.
*/}}
{{- define "dockless.hasAgents" -}}
{{- if not .Values.agents }}
{{- fail "the values are those of an earlier chart: use --reset-then-reuse-values instead of --reuse-values" }}
{{- else if kindIs "bool" .Values.agents.enabled }}
{{- if .Values.agents.enabled }}yes{{ end }}
{{- else if not .Values.servers.enabled }}yes
{{- else if lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-agent" (include "dockless.name" .)) }}yes
{{- else if and (not .Values.token.value) (not .Values.token.existingSecret) (eq (include "dockless.podSecurity" .) "privileged") }}yes
{{- end }}
{{- end }}

{{/* The addresses of the cluster for agents, separated by commas. */}}
{{- define "dockless.agentServers" -}}
{{- if .Values.agents.servers }}{{ join "," .Values.agents.servers }}
{{- else if .Values.servers.enabled }}{{ include "dockless.url" . }}
{{- end }}
{{- end }}

{{/* The names of the cluster in images, separated by commas. */}}
{{- define "dockless.names" -}}
{{- $names := list }}
{{- if .Values.servers.enabled }}
{{- $names = list (include "dockless.url" .) (ternary .Values.ingress.host "" .Values.ingress.enabled) }}
{{- end }}
{{- $hosts := list }}
{{- range concat $names .Values.agents.servers .Values.agents.names }}
{{- if . }}{{ $hosts = append $hosts (regexReplaceAll "^https?://|/$" . "" | lower) }}{{ end }}
{{- end }}
{{- $hosts | uniq | join "," }}
{{- end }}

{{/* The upstreams of the agents in images, separated by commas: the name in front of `=`, or the host of the address. */}}
{{- define "dockless.mirrored" -}}
{{- $hosts := list }}
{{- range .Values.agents.upstreams }}
{{- $hosts = append $hosts (regexReplaceAll "^https?://|[=/].*$" .address "" | replace "_" ":" | lower) }}
{{- end }}
{{- join "," $hosts }}
{{- end }}

{{/* Where a pod may run. Takes the root and the values of its part. */}}
{{- define "dockless.placement" -}}
enableServiceLinks: false
{{- with (index . 0).Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
nodeSelector: {{- merge (dict) ((index . 1).nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | toYaml | nindent 2 }}
{{- range $key, $value := pick (index . 1) "tolerations" "affinity" "priorityClassName" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* The security context of a pod. Takes whether it runs without root, and what to lay over the defaults. */}}
{{- define "dockless.podContext" -}}
{{- $context := dict "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if index . 0 }}
{{- $user := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532 "fsGroupChangePolicy" "OnRootMismatch" }}
{{- $context = merge $context $user }}
{{- end }}
{{- range $key, $value := index . 1 }}{{ $_ := set $context $key $value }}{{ end -}}
securityContext: {{- toYaml $context | nindent 2 }}
{{- end }}

{{/* The security context of a container. Takes what to lay over the defaults. */}}
{{- define "dockless.containerContext" -}}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
{{- range $key, $value := . }}{{ $_ := set $context $key $value }}{{ end -}}
securityContext: {{- toYaml $context | nindent 2 }}
{{- end }}

{{/* The owner of what is written on the machines. */}}
{{- define "dockless.release" -}}
{{ .Release.Namespace }}/{{ .Release.Name }}
{{- end }}

{{- define "dockless.switchesMachines" -}}
{{ if and .Values.snapshotter.enabled (has .Values.snapshotter.setup (list "apply" "undo")) }}true{{ end }}
{{- end }}

{{/* The container that switches a machine to the snapshotter, or back. Takes the root and further arguments. */}}
{{- define "dockless.switch" -}}
{{- $ := first . -}}
- name: switch
  {{- include "dockless.image" $ | nindent 2 }}
  securityContext: { privileged: true }
  args: {{ concat (list "kubernetes" "switch" "--root=/host" (print "--release=" (include "dockless.release" $))) (last .) | toJson }}
  env: [{ name: PATH, value: "/:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" }]
  resources: {{- toYaml $.Values.snapshotter.resources | nindent 4 }}
  volumeMounts: [{ name: machine, mountPath: /host, mountPropagation: HostToContainer }]
{{- end }}

{{/*
The update strategy of a DaemonSet whose mounts have a holder. Takes the root and the suffix of the part. Pods of earlier
charts contain their holder, so they are replaced only by hand, on a drained machine.
*/}}
{{- define "dockless.updateStrategy" -}}
{{- $ := first . }}
{{- $type := "RollingUpdate" }}
{{- $labels := include "dockless.selector" . | fromYaml }}
{{- range lookup "v1" "Pod" $.Release.Namespace "" | dig "items" list }}
{{- $isOwn := deepEqual $labels (pick (.metadata.labels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance") }}
{{- range .spec.containers }}{{ if and $isOwn (eq .name "holder") }}{{ $type = "OnDelete" }}{{ end }}{{ end }}
{{- end -}}
updateStrategy: { type: {{ $type }} }
{{- end }}

{{/*
A DaemonSet that keeps the mounts of a node open while its pod is replaced. Takes the root, the suffix of its name, the
values that place it, the directory of the machine to mount, and the node's data directory within that.
*/}}
{{- define "dockless.holder" -}}
{{- $ := first . }}
{{- $suffix := index . 1 -}}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "dockless.metadata" (list $ $suffix $suffix nil) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "dockless.selector" (list $ $suffix) | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dockless.selector" (list $ $suffix) | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # It waits for its node if that restarts at the same time.
      terminationGracePeriodSeconds: 150
      {{- include "dockless.placement" (list $ (index . 2)) | nindent 6 }}
      containers:
        - name: holder
          {{- include "dockless.image" $ | nindent 10 }}
          {{- include "dockless.containerContext" dict | nindent 10 }}
          args: [hold-mounts, --stay, /var/lib/dockless{{ index . 4 }}]
          resources: { requests: { cpu: 10m, memory: 16Mi } }
          volumeMounts: [{ name: data, mountPath: /var/lib/dockless, mountPropagation: HostToContainer }]
      volumes: [{ name: data, hostPath: { path: {{ index . 3 | quote }}, type: DirectoryOrCreate } }]
{{- end }}

{{- /* Not empty if clients outside of Kubernetes reach the servers. */}}
{{- define "dockless.isPublished" -}}
{{- if or .Values.ingress.enabled (ne .Values.service.type "ClusterIP") }}true{{ end }}
{{- end }}

{{- /* Not empty if the values make clients log in. */}}
{{- define "dockless.hasLogins" -}}
{{- $inFile := regexMatch "(?m)^[^#]*\\b(htpasswd|realm)\\s*=|^[^#]*\\baccounts\\s*=\\s*true" (.Values.config | default "") }}
{{- $inVariables := regexMatch "\"DOCKLESS_ACCESS_(ACCOUNTS|HTPASSWD|TOKEN_REALM)\"" (toJson .Values.env) }}
{{- if or .Values.accounts.enabled $inFile $inVariables }}true{{ end }}
{{- end }}
