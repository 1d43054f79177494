{{- if .Values.csi.enabled }}
{{- $csi := .Values.csi }}
{{- $service := printf "%s-volumes" (include "dockless.name" .) }}
{{- $hostDirectories := list "usr" "bin" "sbin" "lib" "lib64" }}
{{- $founders := list }}
{{- range $csi.machines }}{{ $founders = append $founders (printf "%s.%s" (include "dockless.hostname" .) $service) }}{{ end }}
{{- $strategy := include "dockless.updateStrategy" (list . "-volumes") }}
{{- $terms := list }}
{{- range $csi.machines }}{{ $terms = append $terms (dict "matchFields" (list (dict "key" "metadata.name" "operator" "In" "values" (list .)))) }}{{ end }}
{{- $affinity := dict "nodeAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" $terms)) }}
{{- $placement := dict "tolerations" (list (dict "operator" "Exists")) "priorityClassName" $csi.priorityClassName }}
{{ include "dockless.holder" (list . "-volumes-holder" (merge (dict "affinity" $affinity) $placement) $csi.dataDir "") }}
---
# The CSI driver: a node on each of `csi.machines`. They are a cluster of their own, which stores the volumes.
apiVersion: v1
kind: Service
metadata: {{- include "dockless.metadata" (list . "-volumes" "-volumes" nil) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dockless.selector" (list . "-volumes") | nindent 4 }}
  ports:
    - { name: nodes, port: 5001, targetPort: nodes }
{{- range $machine := $csi.machines }}
{{- $hostname := include "dockless.hostname" $machine }}
---
# One for each machine, because the pods of one DaemonSet have no names that last.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "dockless.metadata" (list $ (print "-volumes-" $hostname) "-volumes" nil) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "dockless.selector" (list $ "-volumes") | nindent 6 }}
      dockless/machine: {{ $hostname | quote }}
  {{- $strategy | nindent 2 }}
  template:
    metadata:
      labels:
        {{- include "dockless.selector" (list $ "-volumes") | nindent 8 }}
        dockless/machine: {{ $hostname | quote }}
    spec:
      hostname: {{ $hostname | quote }}
      subdomain: {{ $service }}
      automountServiceAccountToken: false
      # It waits for the holder of its mounts if that restarts at the same time.
      terminationGracePeriodSeconds: 180
      {{- include "dockless.placement" (list $ $placement) | nindent 6 }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{ matchFields: [{ key: metadata.name, operator: In, values: [{{ $machine | quote }}] }] }]
      containers:
        - name: dockless
          {{- include "dockless.image" $ | nindent 10 }}
          securityContext: { privileged: true }
          args: [serve]
          env:
            - { name: PATH, value: "/:/usr/bin:/bin" }
            - { name: DOCKLESS_DATA, value: {{ $csi.dataDir | quote }} }
            # Snapshots are images, which no other pod may pull.
            - { name: DOCKLESS_LISTEN, value: "127.0.0.1:5000" }
            - { name: DOCKLESS_ENGINE, value: "" }
            - { name: DOCKLESS_VOLUMES_PLUGIN, value: "false" }
            - { name: DOCKLESS_VOLUMES_KUBELET, value: {{ $csi.kubelet | quote }} }
            - { name: DOCKLESS_CLUSTER_FOUNDERS, value: {{ join "," $founders | quote }} }
            - { name: DOCKLESS_CLUSTER_ADVERTISE, value: "{{ $hostname }}.{{ $service }}" }
            - name: DOCKLESS_CLUSTER_TOKEN
              valueFrom: { secretKeyRef: { name: {{ $csi.token.existingSecret | default (print $service "-token") }}, key: token } }
            {{- with $csi.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports: [{ name: nodes, containerPort: 5001 }]
          readinessProbe:
            exec: { command: [/dockless, healthcheck] }
            timeoutSeconds: 5
          resources: {{- toYaml $csi.resources | nindent 12 }}
          volumeMounts:
            # The mounts must be those of the machine, where they outlast this container.
            - { name: data, mountPath: {{ $csi.dataDir | quote }}, mountPropagation: Bidirectional }
            - { name: kubelet, mountPath: {{ $csi.kubelet | quote }}, mountPropagation: Bidirectional }
            # New loop devices appear only in the machine's directory.
            - { name: dev, mountPath: /dev }
            # The image has no `mkfs.ext4`, `losetup` or `mount`.
            {{- range $hostDirectories }}
            - { name: {{ . }}, mountPath: /{{ . }}, readOnly: true }
            {{- end }}
      volumes:
        - { name: data, hostPath: { path: {{ $csi.dataDir | quote }}, type: DirectoryOrCreate } }
        - { name: kubelet, hostPath: { path: {{ $csi.kubelet | quote }}, type: Directory } }
        {{- range prepend $hostDirectories "dev" }}
        - { name: {{ . }}, hostPath: { path: /{{ . }} } }
        {{- end }}
{{- end }}
{{- end }}
