{{- $hasAgents := include "dockless.hasAgents" . }}
{{- if and .Values.token.value (not .Values.token.existingSecret) (not (regexMatch "^[0-9a-fA-F]{64}$" .Values.token.value)) }}
{{- fail "token.value: 64 hexadecimal digits are needed, as `openssl rand -hex 32` prints them; or leave it empty" }}
{{- end }}
{{- if kindIs "float64" .Values.image.tag }}
{{- fail "image.tag: put it in quotes, because YAML reads 1.10 as the number 1.1" }}
{{- end }}
{{- if and .Values.accounts.anonymous (not .Values.accounts.enabled) }}
{{- fail "accounts.anonymous needs accounts.enabled: without accounts, everybody may do everything" }}
{{- end }}
{{- if and .Values.servers.enabled (include "dockless.isPublished" .) (not (include "dockless.hasLogins" .)) (not .Values.trustedNetwork) }}
{{- fail "an ingress, or a Service of another type than ClusterIP, would let clients outside of Kubernetes pull, push and delete without a login: set accounts.enabled=true, or trustedNetwork=true if all of them may" }}
{{- end }}
{{- if and $hasAgents (ne (include "dockless.podSecurity" .) "privileged") }}
{{- fail "agents use the network and directories of their machines, which Pod Security forbids here: install them as a second release in a privileged namespace" }}
{{- end }}
{{- if and $hasAgents (not .Values.servers.enabled) }}
{{- if not (or .Values.agents.servers .Values.agents.upstreams) }}
{{- fail "without servers, agents need agents.servers or agents.upstreams" }}
{{- end }}
{{- if and .Values.agents.servers (not (or .Values.agents.token.value .Values.agents.token.existingSecret)) }}
{{- fail "agents.servers needs agents.token.value or agents.token.existingSecret: `dockless cluster token --agent` prints the token on a server" }}
{{- end }}
{{- end }}
{{- if and .Values.snapshotter.enabled (not $hasAgents) }}
{{- fail "the snapshotter reads images from the agent of its machine: set agents.enabled" }}
{{- end }}
{{- if and .Values.csi.enabled (not .Values.csi.machines) }}
{{- fail "csi.enabled needs csi.machines: the names of the three or more Kubernetes nodes that store and mount volumes" }}
{{- end }}
{{- if and .Values.csi.enabled (ne (include "dockless.podSecurity" .) "privileged") }}
{{- fail "the CSI driver is privileged, which Pod Security forbids here: install it as a second release in a privileged namespace" }}
{{- end }}
{{- with .Values.bucket }}
{{- if and .name (not (regexMatch "^https?://" .endpoint)) }}
{{- fail "bucket.name needs bucket.endpoint: the address of the service, such as https://s3.eu-central-1.amazonaws.com" }}
{{- end }}
{{- if and (not .name) (or .endpoint .existingSecret .keySecret .redirect) }}
{{- fail "the values below bucket need bucket.name" }}
{{- end }}
{{- if and .name $.Values.accounts.enabled (not .keySecret) }}
{{- fail "accounts in a bucket need bucket.keySecret: a secret whose key metadataKey has the output of `openssl rand -hex 32`" }}
{{- end }}
{{- end }}
