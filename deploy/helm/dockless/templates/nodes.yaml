{{- if .Values.servers.enabled }}
{{- $name := include "dockless.name" . -}}
{{- $scheme := ternary "HTTPS" "HTTP" (not (empty .Values.tls.secretName)) }}
{{- $isRestricted := eq (include "dockless.podSecurity" .) "restricted" }}
{{- $context := .Values.securityContext | default dict }}
{{- /* The files on the disk may be those of an earlier revision without root. */}}
{{- $isRoot := not (or $isRestricted (dig "runAsUser" 0 (merge (dict) $context (.Values.podSecurityContext | default dict)))) }}
{{- if and $isRoot (not $context.capabilities) }}
{{- $context = merge (dict "capabilities" (dict "drop" (list "ALL") "add" (list "DAC_OVERRIDE" "FOWNER"))) $context }}
{{- end }}
{{- $needsTmp := true }}
{{- range .Values.volumeMounts }}{{ if eq .mountPath "/tmp" }}{{ $needsTmp = false }}{{ end }}{{ end }}
{{- $size := .Values.persistence.size }}
{{- /* Kubernetes refuses a change of the template of the claims. */}}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "volumeClaimTemplates" list }}
{{- $size = .spec.resources.requests.storage }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "dockless.metadata" (list . "" "" nil) | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # The first nodes wait for each other.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "dockless.selector" (list . "") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "dockless.selector" (list . "") | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        settings: {{ print .Values.config .Values.token.value .Values.agents.token.value | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # The node ends the running requests and uploads, may leave the cluster, and hands over to another leader.
      terminationGracePeriodSeconds: 180
      serviceAccountName: {{ include "dockless.serviceAccount" . }}
      {{- include "dockless.placement" (list . .Values) | nindent 6 }}
      {{- include "dockless.podContext" (list $isRestricted .Values.podSecurityContext) | nindent 6 }}
      # Two nodes on one machine would fail together.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "dockless.selector" (list . "") | nindent 14 }}
      containers:
        - name: dockless
          {{- include "dockless.image" . | nindent 10 }}
          {{- include "dockless.containerContext" $context | nindent 10 }}
          args: [serve]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: DOCKLESS_DATA, value: /var/lib/dockless }
            - { name: DOCKLESS_LISTEN, value: "0.0.0.0:5000,[::]:5000" }
            {{- if .Values.tls.secretName }}
            - { name: DOCKLESS_TLS_CERTIFICATE, value: /etc/dockless/tls/tls.crt }
            - { name: DOCKLESS_TLS_KEY, value: /etc/dockless/tls/tls.key }
            {{- else }}
            - { name: DOCKLESS_HTTP_PLAIN_HTTP, value: "true" }
            {{- end }}
            - { name: DOCKLESS_HTTP_STOP_DELAY, value: {{ .Values.stopDelay }} }
            - { name: DOCKLESS_VOLUMES_PLUGIN, value: "false" }
            {{- /* The image names docker's socket, which no pod has. */}}
            {{- if not (toJson .Values.env | contains "\"DOCKLESS_ENGINE\"") }}
            - { name: DOCKLESS_ENGINE, value: "" }
            {{- end }}
            {{- if .Values.accounts.enabled }}
            - { name: DOCKLESS_ACCESS_ACCOUNTS, value: "true" }
            {{- end }}
            {{- if or .Values.trustedNetwork (not (or (include "dockless.isPublished" .) (include "dockless.hasLogins" .))) }}
            - { name: DOCKLESS_ACCESS_TRUSTED_NETWORK, value: "true" }
            {{- end }}
            {{- with .Values.accounts.anonymous }}
            - name: DOCKLESS_ACCESS_RULES
              value: '[{ users = ["anonymous"], repositories = ["**"], actions = {{ toJson . }} }]'
            {{- end }}
            - { name: DOCKLESS_CLUSTER_STATEFUL_SET, value: {{ $name }} }
            - name: DOCKLESS_CLUSTER_FOUNDERS
              valueFrom: { configMapKeyRef: { name: {{ $name }}, key: founders } }
            - { name: DOCKLESS_CLUSTER_ADVERTISE, value: "$(POD_NAME).{{ $name }}-nodes" }
            - name: DOCKLESS_CLUSTER_TOKEN
              valueFrom: { secretKeyRef: { name: {{ include "dockless.tokenSecret" . }}, key: token } }
            - name: DOCKLESS_CLUSTER_AGENT_TOKEN
              valueFrom: { secretKeyRef: { name: {{ include "dockless.agentSecret" . }}, key: token } }
            {{- with .Values.bucket }}
            {{- if .name }}
            - { name: DOCKLESS_STORAGE_DRIVER, value: s3 }
            - { name: DOCKLESS_STORAGE_REDIRECT, value: {{ .redirect | quote }} }
            - { name: DOCKLESS_STORAGE_S3_BUCKET, value: {{ .name | quote }} }
            - { name: DOCKLESS_STORAGE_S3_ENDPOINT, value: {{ .endpoint | quote }} }
            - { name: DOCKLESS_STORAGE_S3_REGION, value: {{ .region | quote }} }
            - { name: DOCKLESS_STORAGE_S3_SHARED_PREFIX, value: {{ .sharedPrefix | quote }} }
            {{- if .keySecret }}
            - { name: DOCKLESS_STORAGE_METADATA_KEY_FILE, value: /etc/dockless/bucket/metadataKey }
            {{- end }}
            {{- with .existingSecret }}
            - name: DOCKLESS_STORAGE_S3_ACCESS_KEY_ID
              valueFrom: { secretKeyRef: { name: {{ . | quote }}, key: accessKeyId } }
            - name: DOCKLESS_STORAGE_S3_SECRET_ACCESS_KEY
              valueFrom: { secretKeyRef: { name: {{ . | quote }}, key: secretAccessKey } }
            {{- end }}
            {{- end }}
            {{- end }}
            {{- if .Values.config }}
            - { name: DOCKLESS_CONFIG, value: /etc/dockless/settings/dockless.toml }
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: registry, containerPort: 5000 }
            - { name: nodes, containerPort: 5001 }
          startupProbe:
            httpGet: { path: /healthz, port: registry, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /healthz, port: registry, scheme: {{ $scheme }} }
            timeoutSeconds: 5
            failureThreshold: 6
          # A node whose cluster has lost its majority still serves pulls; one that is empty, behind or removed does not.
          readinessProbe:
            httpGet: { path: "/readyz?for=pulls", port: registry, scheme: {{ $scheme }} }
            periodSeconds: 5
            timeoutSeconds: 3
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/dockless }
            {{- if $needsTmp }}
            - { name: dockless-tmp, mountPath: /tmp }
            {{- end }}
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/dockless/tls, readOnly: true }
            {{- end }}
            {{- if .Values.bucket.keySecret }}
            - { name: dockless-bucket, mountPath: /etc/dockless/bucket, readOnly: true }
            {{- end }}
            {{- if .Values.config }}
            - { name: settings, mountPath: /etc/dockless/settings, readOnly: true }
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: dockless-tmp, emptyDir: {} }
        {{- if .Values.tls.secretName }}
        - { name: tls, secret: { secretName: {{ .Values.tls.secretName }} } }
        {{- end }}
        {{- with .Values.bucket.keySecret }}
        - { name: dockless-bucket, secret: { secretName: {{ . | quote }} } }
        {{- end }}
        {{- if .Values.config }}
        - { name: settings, configMap: { name: {{ $name }} } }
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ $size }} } }
{{- end }}
