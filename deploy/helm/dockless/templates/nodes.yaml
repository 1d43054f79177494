{{- $name := include "dockless.name" . -}}
{{- $scheme := ternary "HTTPS" "HTTP" (not (empty .Values.tls.secretName)) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "dockless.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # The first nodes wait for each other.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "dockless.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dockless.selector" . | nindent 8 }}
      annotations:
        settings: {{ printf "%s%s" .Values.config .Values.token.value | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # The node hands over to another leader and ends the running requests.
      terminationGracePeriodSeconds: 60
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      # Two nodes on one machine would fail together.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "dockless.selector" . | nindent 14 }}
      enableServiceLinks: false
      containers:
        - name: dockless
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: DOCKLESS_DATA, value: /var/lib/dockless }
            - { name: DOCKLESS_LISTEN, value: "0.0.0.0:5000" }
            {{- if .Values.tls.secretName }}
            - { name: DOCKLESS_TLS_CERTIFICATE, value: /etc/dockless/tls/tls.crt }
            - { name: DOCKLESS_TLS_KEY, value: /etc/dockless/tls/tls.key }
            {{- else }}
            - { name: DOCKLESS_HTTP_PLAIN_HTTP, value: "true" }
            {{- end }}
            - { name: DOCKLESS_CLUSTER_FOUNDERS, value: "{{ include "dockless.founders" . }}" }
            - { name: DOCKLESS_CLUSTER_ADVERTISE, value: "$(POD_NAME).{{ $name }}-nodes" }
            - name: DOCKLESS_CLUSTER_TOKEN
              valueFrom: { secretKeyRef: { name: {{ include "dockless.tokenSecret" . }}, key: token } }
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
            failureThreshold: 6
          # A node whose cluster has lost its majority still serves pulls; one that is empty, behind or removed does not.
          readinessProbe:
            httpGet: { path: "/readyz?for=pulls", port: registry, scheme: {{ $scheme }} }
            periodSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/dockless }
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/dockless/tls, readOnly: true }
            {{- end }}
            {{- if .Values.config }}
            - { name: settings, mountPath: /etc/dockless/settings, readOnly: true }
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if .Values.tls.secretName }}
        - { name: tls, secret: { secretName: {{ .Values.tls.secretName }} } }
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
        resources: { requests: { storage: {{ .Values.persistence.size }} } }
