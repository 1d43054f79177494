# docs/guides/kubernetes.md describes the chart.

# The image of dockless, from a registry that the machines reach without this one, or imported on each of them.
image:
  repository: dockless
  tag: ""                 # if empty: the appVersion of the chart
  digest: ""              # sha256:..., instead of the tag
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The level of Pod Security to satisfy: privileged, baseline or restricted. If empty: the one that the namespace enforces.
# Agents need `privileged`. With `restricted`, the servers run as user 65532.
podSecurity: ""

commonLabels: {}
commonAnnotations: {}

# The values from here to `agents` describe the servers.
servers:
  enabled: true

# 3 or 5. The cluster begins when all of them answer, and follows later changes.
replicas: 3

# The secret of the cluster. If both are empty, it is generated once and kept.
token:
  value: ""               # 64 hexadecimal digits, as `openssl rand -hex 32` prints them
  existingSecret: ""      # with the key `token`, instead of `value`

accounts:
  enabled: false
  anonymous: []           # what everybody may do in all repositories: pull, push, delete, catalog. Replaces `access.rules`

# Without logins, only a Service of the type ClusterIP is allowed, and every pod may pull, push and delete. This allows an
# ingress or another type too, and all clients that reach them may then do the same.
trustedNetwork: false

# A Secret of the type kubernetes.io/tls with the certificate of the registry. Without one, the registry speaks plain
# HTTP: let an ingress do TLS before clients outside of Kubernetes use it.
tls:
  secretName: ""

service:
  type: ClusterIP
  port: 5000
  annotations: {}

ingress:
  enabled: false
  className: ""
  host: registry.example.org
  tlsSecretName: ""
  annotations: {}         # nginx: nginx.ingress.kubernetes.io/proxy-body-size: "0", proxy-request-buffering: "off"

persistence:
  size: 50Gi              # after a change, the notes of the upgrade have the command that grows the claims
  storageClass: ""        # if empty: the default one

# A bucket of Amazon S3 or a compatible service, in which all servers keep each blob once. Their disks then hold only
# metadata and running uploads. For Azure and Google, use `config`.
bucket:
  name: ""                # no bucket if empty
  endpoint: ""            # such as https://s3.eu-central-1.amazonaws.com
  region: us-east-1
  sharedPrefix: cluster   # another one for each release
  existingSecret: ""      # with the keys `accessKeyId` and `secretAccessKey`. If empty, give a role in `config` or `env`
  keySecret: ""           # with the key `metadataKey`, which encrypts the snapshots there. Needed for accounts
  redirect: false         # send clients to signed addresses of the bucket

# Further settings: the content of a configuration file, without `[cluster]`.
config: ""

# Further variables, for example DOCKLESS_ACCESS_HTPASSWD with a file from `volumes`.
env: []
volumes: []
volumeMounts: []

# How long a stopping server still takes requests, until the Service has turned away from it.
stopDelay: 5s

resources:
  requests: { cpu: 100m, memory: 128Mi }
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Laid over the defaults: no capabilities but root's on files, no privilege escalation, a read-only root and the runtime's seccomp profile.
podSecurityContext: {}
securityContext: {}

# An agent on every machine. containerd pulls through it, and agents share layers.
agents:
  enabled: null           # if null: yes, unless `token` is set or Pod Security forbids agents; running ones stay
  # The token of the agents. If both are empty, it is generated once and kept.
  token:
    value: ""             # 64 hexadecimal digits, or what `dockless cluster token --agent` prints
    existingSecret: ""    # with the key `token`
  servers: []             # addresses such as https://registry.lan:5000. If empty: the Service of this release
  caSecretName: ""        # a Secret whose key `ca.crt` has the authority of their certificates
  names: []               # further names of the cluster in images; the host of the ingress is one already
  # Other registries to mirror, with the keys of `[[upstream]]`: [{ address: docker.io }], or [{ address: "*" }] for all
  upstreams: []
  # Repositories of these whose images are imported by hand, such as [docker.io/library/app]. All machines share them
  imported: []
  port: 5000              # on each machine; others get only health and metrics there
  peerPort: 5001          # on each machine, for the other agents
  dataDir: /var/lib/dockless-agent
  cacheSize: 20GiB        # the cache also leaves 16 % of its disk free, so that kubelet evicts no pods
  containerd:
    configure: true       # write hosts.toml for each name and upstream
    configPath: /etc/containerd/certs.d   # containerd's `config_path`
    share: null           # serve the layers that containerd has, and keep no copy; if null: yes without a cluster
    socket: /run/containerd/containerd.sock   # also tells the servers what runs, so that retention keeps it; "" does not
    root: /var/lib/containerd
  cleanUp: true           # once the agents are gone, undo what this release has changed on the machines
  config: ""
  env: []
  volumes: []
  volumeMounts: []
  resources:
    requests: { cpu: 50m, memory: 64Mi }
  nodeSelector: {}
  tolerations: [{ operator: Exists }]
  affinity: {}
  priorityClassName: system-node-critical   # other pods are evicted first, and make room for the agent
  podAnnotations: {}
  podLabels: {}
  podSecurityContext: {}
  securityContext: {}

# Lazy start, beside each agent. It is privileged.
snapshotter:
  enabled: false
  setup: none                # apply: install it on each machine for all pods, and restart containerd; undo: take that back;
                             # none: run it in a pod, and leave containerd's configuration to you
  root: /var/lib/dockless-snapshotter
  runtimeHandler: dockless   # the runtime of containerd that uses it, for the RuntimeClass; none if empty
  resources: {}

# Volumes: the CSI driver and the storage class `dockless`. The driver is privileged, and uses the machines' e2fsprogs.
csi:
  enabled: false
  machines: []            # the Kubernetes nodes that store and mount volumes. They are a cluster: name three or more
  token:
    existingSecret: ""    # with the key `token`. If empty, it is generated once and kept
  dataDir: /var/lib/dockless-volumes
  env: []
  resources:
    requests: { cpu: 100m, memory: 256Mi }
  priorityClassName: system-node-critical
  kubelet: /var/lib/kubelet
  provisionerImage: registry.k8s.io/sig-storage/csi-provisioner:v5.3.0
  resizerImage: registry.k8s.io/sig-storage/csi-resizer:v1.14.0
  snapshots: false        # needs the definitions and the snapshot controller of external-snapshotter
  snapshotterImage: registry.k8s.io/sig-storage/csi-snapshotter:v8.4.0

# The servers read `replicas` from their own StatefulSet. Agents have no access to Kubernetes.
serviceAccount:
  create: true
  name: ""
  annotations: {}
rbac:
  create: true

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
  tlsConfig: {}           # for servers with `tls.secretName`

# Only servers reach the port between servers. Agents use the network of their machines, to which no policy applies.
networkPolicy:
  enabled: false
  from: []                # who may reach the registry; everybody if empty. Include the machines as an ipBlock
