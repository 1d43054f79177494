{{- if include "dockless.hasAgents" . }}
{{- $name := include "dockless.name" . }}
{{- $agents := .Values.agents }}
{{- $servers := include "dockless.agentServers" . }}
{{- $share := $agents.containerd.share }}
{{- if not (kindIs "bool" $share) }}{{ $share = or (not $servers) (not (empty $agents.imported)) }}{{ end }}
{{- if and $share (not $agents.containerd.socket) }}{{ fail "agents.containerd.share needs agents.containerd.socket" }}{{ end }}
{{- /* Agents with servers report the containers of their machine. */}}
{{- $hasSocket := or $share (and $servers $agents.containerd.socket) }}
{{- /* Only directories that were asked for must exist. */}}
{{- $directory := ternary "Directory" "DirectoryOrCreate" (and $share (kindIs "bool" $agents.containerd.share)) }}
{{- $tables := list }}
{{- range $agents.upstreams }}
{{- $pairs := list }}
{{- range $key, $value := . }}{{ $pairs = append $pairs (printf "%s = %s" $key (toJson $value)) }}{{ end }}
{{- $tables = append $tables (printf "{ %s }" (join ", " $pairs)) }}
{{- end }}
{{- $records := printf "/var/lib/dockless-releases/%s_%s" .Release.Namespace .Release.Name }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "dockless.metadata" (list . "-agent" "-agent" nil) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "dockless.selector" (list . "-agent") | nindent 6 }}
  updateStrategy:
    rollingUpdate: { maxUnavailable: 10% }
  template:
    metadata:
      labels:
        {{- include "dockless.selector" (list . "-agent") | nindent 8 }}
        {{- with $agents.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        settings: {{ print $agents.config $agents.token.value | sha256sum }}
        {{- with $agents.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # containerd reaches the agent on loopback, where no pod and no other machine does.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      serviceAccountName: {{ include "dockless.serviceAccount" . }}
      automountServiceAccountToken: false
      # It waits for the holder of its mounts if that restarts at the same time.
      terminationGracePeriodSeconds: 180
      {{- include "dockless.placement" (list . $agents) | nindent 6 }}
      {{- include "dockless.podContext" (list false $agents.podSecurityContext) | nindent 6 }}
      containers:
        - name: dockless
          {{- include "dockless.image" . | nindent 10 }}
          {{- include "dockless.containerContext" $agents.securityContext | nindent 10 }}
          args:
            - kubernetes
            - agent
            - --release={{ include "dockless.release" . }}
            - --root=/host
            - --data={{ clean $agents.dataDir }}/agent
            {{- if $agents.containerd.configure }}
            - --config-path={{ $agents.containerd.configPath }}
            - --node=http://127.0.0.1:{{ $agents.port }}
            {{- range include "dockless.names" . | splitList "," | compact }}
            - --name={{ . }}
            {{- end }}
            {{- range include "dockless.mirrored" . | splitList "," | compact }}
            - --mirror={{ . }}
            {{- end }}
            {{- /* An IP address would not match a certificate. */}}
            {{- if hasPrefix "http://" $servers }}
            - --fallback={{ splitList "," $servers | first }}
            {{- end }}
            {{- end }}
          env:
            - { name: DOCKLESS_DATA, value: /var/lib/dockless/agent }
            - { name: DOCKLESS_LISTEN, value: "0.0.0.0:{{ $agents.port }},[::]:{{ $agents.port }}" }
            - { name: DOCKLESS_HTTP_PLAIN_HTTP, value: "true" }
            - { name: DOCKLESS_AGENT_LOCAL_ONLY, value: "true" }
            - { name: DOCKLESS_AGENT_SERVERS, value: {{ $servers | quote }} }
            - { name: DOCKLESS_AGENT_NAMES, value: {{ include "dockless.names" . | quote }} }
            - name: DOCKLESS_AGENT_TOKEN
              valueFrom: { secretKeyRef: { name: {{ include "dockless.agentSecret" . }}, key: token } }
            {{- if $agents.caSecretName }}
            - { name: DOCKLESS_AGENT_CA, value: /etc/dockless/ca/ca.crt }
            {{- end }}
            - { name: DOCKLESS_SWARM_LISTEN, value: "0.0.0.0:{{ $agents.peerPort }},[::]:{{ $agents.peerPort }}" }
            - { name: DOCKLESS_SWARM_BOOTSTRAP, value: "{{ $name }}-agents.{{ .Release.Namespace }}.svc:{{ $agents.peerPort }}" }
            - { name: DOCKLESS_SWARM_MDNS, value: "false" }
            - { name: DOCKLESS_LIMITS_COPIES_BYTES_MAX, value: {{ $agents.cacheSize | quote }} }
            {{- if $tables }}
            - { name: DOCKLESS_UPSTREAM, value: {{ printf "[%s]" (join ", " $tables) | quote }} }
            {{- end }}
            {{- with $agents.imported }}
            - { name: DOCKLESS_AGENT_IMPORTED, value: {{ join "," . | replace ":" "_" | quote }} }
            {{- end }}
            {{- if $share }}
            - { name: DOCKLESS_ENGINE, value: "unix://{{ $agents.containerd.socket }}" }
            - { name: DOCKLESS_SWARM_ENGINES, value: "**" }
            {{- else if $hasSocket }}
            - { name: DOCKLESS_ENGINE, value: "unix://{{ $agents.containerd.socket }}" }
            # An empty list: no image of containerd is served.
            - { name: DOCKLESS_ENGINE_SHARE, value: "," }
            {{- else }}
            - { name: DOCKLESS_ENGINE, value: "" }
            {{- end }}
            {{- if $agents.config }}
            - { name: DOCKLESS_CONFIG, value: /etc/dockless/settings/dockless.toml }
            {{- end }}
            {{- with $agents.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: registry, containerPort: {{ $agents.port }} }
            - { name: peers, containerPort: {{ $agents.peerPort }} }
          startupProbe:
            httpGet: { path: /healthz, port: registry }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz, port: registry }
            timeoutSeconds: 5
            failureThreshold: 6
            # A frozen agent does not react to SIGTERM.
            terminationGracePeriodSeconds: 10
          # An agent is ready while its registries are down: it serves what it has.
          readinessProbe:
            httpGet: { path: "/readyz?for=pulls", port: registry }
            timeoutSeconds: 3
          resources: {{- toYaml $agents.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/dockless }
            - { name: records, mountPath: /host{{ $records }} }
            {{- if $agents.containerd.configure }}
            - { name: hosts, mountPath: "/host{{ $agents.containerd.configPath }}" }
            {{- end }}
            {{- if $agents.caSecretName }}
            - { name: ca, mountPath: /etc/dockless/ca, readOnly: true }
            {{- end }}
            {{- if $hasSocket }}
            - { name: socket, mountPath: {{ dir $agents.containerd.socket | quote }}, readOnly: true }
            {{- end }}
            {{- if $share }}
            - { name: content, mountPath: {{ $agents.containerd.root | quote }}, readOnly: true }
            {{- end }}
            {{- if $agents.config }}
            - { name: settings, mountPath: /etc/dockless/settings, readOnly: true }
            {{- end }}
            {{- with $agents.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: data, hostPath: { path: {{ $agents.dataDir | quote }}, type: DirectoryOrCreate } }
        - { name: records, hostPath: { path: {{ $records }}, type: DirectoryOrCreate } }
        {{- if $agents.containerd.configure }}
        - { name: hosts, hostPath: { path: {{ $agents.containerd.configPath | quote }}, type: DirectoryOrCreate } }
        {{- end }}
        {{- with $agents.caSecretName }}
        - { name: ca, secret: { secretName: {{ . }}, items: [{ key: ca.crt, path: ca.crt }] } }
        {{- end }}
        {{- if $hasSocket }}
        # The directory, because containerd makes a new socket when it restarts.
        - { name: socket, hostPath: { path: {{ dir $agents.containerd.socket | quote }}, type: {{ $directory }} } }
        {{- end }}
        {{- if $share }}
        - { name: content, hostPath: { path: {{ $agents.containerd.root | quote }}, type: {{ $directory }} } }
        {{- end }}
        {{- if $agents.config }}
        - { name: settings, configMap: { name: {{ $name }}-agent } }
        {{- end }}
        {{- with $agents.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
