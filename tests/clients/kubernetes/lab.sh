#!/bin/bash
# A real Kubernetes on one machine, in namespaces with no route out. Needs root, cgroup v1, and the programs that
# `cargo xtask test --long kubernetes` installs. $LAB_DIR is a scratch directory, $LAB_TOOLS has bin/kubelet.
#   lab.sh up NODES         a new cluster of node1..nodeN (at most 9)
#   lab.sh load IMAGE.tar   import an OCI or docker archive on every node; lab/busybox:1 is there already
#   lab.sh exec I CMD...    run CMD on node I (10.88.0.1I), or on host 0 (10.88.0.1), which has the control plane
#   lab.sh down             end all of it; the logs stay in $LAB_DIR/I until the next `up`
# Every host has its own processes, cgroups, /etc, /run, /var/lib and /var/log, and reaches pods and Services.
# As in a real cluster, only pods resolve the names of Services. All resolve registry.lan, which is host 0.
# Nodes have no systemd, but a `systemctl` for containerd, kubelet and the snapshotter, and an /opt of their own.
# Each node has eight local volumes of the default class, each for one use.
set -euo pipefail
LAB_DIR=$(realpath -m "${LAB_DIR:?set LAB_DIR to a scratch directory}")
SELF=$(realpath "$0") D=$LAB_DIR
export LAB_DIR PATH=${LAB_TOOLS:?set LAB_TOOLS to the directory of Kubernetes}/bin:/usr/local/sbin:$PATH:/usr/sbin KUBECONFIG=$D/kubeconfig KUBECACHEDIR=$D/cache HELM_{CACHE,CONFIG,DATA}_HOME=$D/helm

die() { echo "lab.sh: $*" >&2; exit 1; }
await() {
  local end=$((SECONDS + 240))
  until ("$@") >"$D/await.log" 2>&1; do ((SECONDS < end)) || die "gave up on '$*'; see the logs in $D"; sleep .5; done
}
# The first process of host $1. Its command line tells it from another process that got the same number.
pid() { local p; p=$(pgrep -P "$(cat "$D/$1/pid")") && grep -qzxF "$D/$1" "/proc/$p/cmdline" && echo "$p"; } 2>/dev/null
on() { local p; p=$(pid "$1") || die "host $1 is not up"; nsenter -t "$p" -m -n -u -i -p env -C "$PWD" -u{http,https,all}_proxy -u{HTTP,HTTPS,ALL}_PROXY "${@:2}"; }
load() { for n in "$D"/[1-9]; do on "${n##*/}" ctr -n k8s.io images import - <"$1" >/dev/null; done; }
daemon() { "$@" >>"$H/$1.log" 2>&1 & }

files() (
  cd "$D"; token=$(openssl rand -hex 16)
  openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=lab \
    -addext subjectAltName=IP:10.88.0.1,IP:10.96.0.1,DNS:kubernetes.default.svc 2>/dev/null
  echo "$token,admin,admin,system:masters" >tokens.csv
  echo "10.88.0.1 registry.lan" >hosts
  (umask 077; cat >kubeconfig) <<END
apiVersion: v1
kind: Config
current-context: lab
clusters: [{ name: lab, cluster: { server: "https://10.88.0.1:6443", certificate-authority: cert.pem } }]
users: [{ name: lab, user: { token: "$token" } }]
contexts: [{ name: lab, context: { cluster: lab, user: lab } }]
END
  cat >Corefile <<END
. {
  bind 10.88.0.1 10.88.0.2
  hosts $D/hosts
}
cluster.local {
  bind 10.88.0.2
  kubernetes {
    kubeconfig $KUBECONFIG lab
  }
}
END
  # One image is both the sandbox of every pod and a shell for tests.
  mkdir -p image/root/bin; cd image; mkdir -m 1777 root/tmp; cp /bin/busybox root/bin
  for name in $(/bin/busybox --list | grep -vx busybox); do ln -s busybox "root/bin/$name"; done
  tar -C root -cf layer.tar .
  cat >config.json <<END
{ "os": "linux", "architecture": "$(dpkg --print-architecture)",
  "config": { "Env": ["PATH=/bin"], "Cmd": ["sh", "-c", "trap exit TERM; sleep inf & wait"] },
  "rootfs": { "type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c-64)"] } }
END
  echo '[{ "Config": "config.json", "RepoTags": ["lab/busybox:1"], "Layers": ["layer.tar"] }]' >manifest.json
  tar -cf ../busybox.tar manifest.json config.json layer.tar
)

# Starts host $1 in new cgroups below those of the caller. They are all that the host sees, so kubelet touches no others.
start() {
  mkdir -p "$D/$1"/{etc,work,log}
  (
    while IFS=: read -r _ kind path; do
      [ -n "$kind" ] || continue
      group=/sys/fs/cgroup/${kind#name=}${path%/}/kube-$$-$1
      mkdir "$group"; echo "$group" >>"$D/cgroups"
      [ "$kind" != cpuset ] || cp "$group"/../cpuset.{cpus,mems} "$group"
      echo $BASHPID >"$group/cgroup.procs"
    done <<<"$(cat /proc/self/cgroup)"
    echo $BASHPID >"$D/$1/pid"
    exec env -i PATH="$PATH" LAB_DIR="$LAB_DIR" LAB_TOOLS="$LAB_TOOLS" \
      setsid unshare --net --mount --uts --ipc --cgroup --pid --kill-child --mount-proc bash "$SELF" boot "$D/$1"
  ) </dev/null >"$D/$1/boot.log" 2>&1 &
  await test -e "$D/$1/booted"
}

boot() {
  [ $$ = 1 ] || die "boot is for the first process of a host"
  H=$1 I=${1##*/}; cd "$D"
  mount -n -t tmpfs tmpfs /run
  mount -t overlay overlay -o "lowerdir=/etc,upperdir=$H/etc,workdir=$H/work" /etc
  # A disk of its own, because agents leave a part of it free.
  truncate -s 20G "$H/disk"; mkfs.ext4 -q -O ^has_journal -E lazy_itable_init=1 "$H/disk"
  mount -n -o loop,noinit_itable,discard "$H/disk" /var/lib; mount --bind "$H/log" /var/log
  umount -l /sys; mount -t sysfs -o ro sysfs /sys; mount -t tmpfs tmpfs /sys/fs/cgroup
  for kind in $(cut -d: -f2 /proc/self/cgroup); do mount --mkdir -t cgroup -o "$kind" cgroup "/sys/fs/cgroup/${kind#name=}"; done
  mount --make-rshared /
  hostname "node$I"; rm -rf /etc/{resolv.conf,hosts,containerd,cni}
  echo "nameserver 10.88.0.1" >/etc/resolv.conf; echo "127.0.0.1 localhost node$I" >/etc/hosts
  ip link set lo up; sysctl -q net.ipv4.ip_forward=1
  touch "$H/booted"
  if [ "$I" = 0 ]; then control; else node; fi
  # The zeros leave the kernel's settings alone.
  daemon kube-proxy --kubeconfig kubeconfig --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 \
    --conntrack-{max-per-core,tcp-timeout-established,tcp-timeout-close-wait}=0
  wait
}

control() {
  ip link add e0 address 02:00:00:00:00:01 up type bridge mcast_snooping 0
  ip addr add 10.88.0.1/24 dev e0; ip addr add 10.88.0.2/24 dev e0; ip route add 10.96.0.0/24 dev e0
  daemon etcd --data-dir /run/etcd
  daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.88.0.1 --service-cluster-ip-range 10.96.0.0/24 \
    --tls-cert-file cert.pem --{tls-private,service-account,service-account-signing}-key-file=key.pem \
    --service-account-issuer https://kubernetes.default.svc --token-auth-file tokens.csv --authorization-mode RBAC \
    --allow-privileged --kubelet-preferred-address-types InternalIP
  await kubectl get --raw /readyz
  daemon kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --root-ca-file cert.pem \
    --service-account-private-key-file key.pem --flex-volume-plugin-dir /var/lib/flex
  daemon kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
  daemon coredns
}

node() {
  await ip link set e0 up
  ip addr add "10.88.0.1$I/24" dev e0; ip route add default via 10.88.0.1
  for n in {1..9}; do [ "$n" = "$I" ] || ip route add "10.244.$n.0/24" via "10.88.0.1$n"; done
  # kubelet insists on these values, which hold for the whole machine: it reads stand-ins.
  for s in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1,keys/root_maxkeys=1000000,keys/root_maxbytes=25000000}; do
    echo "${s#*=}" >"/run/${s##*/}"; mount --bind "/run/${s##*/}" "/proc/sys/${s%=*}"
  done
  mkdir -p /etc/containerd /etc/cni/net.d
  cat >/etc/cni/net.d/lab.conflist <<END
{ "cniVersion": "1.0.0", "name": "lab", "plugins": [
  { "type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "ipam": { "type": "host-local", "subnet": "10.244.$I.0/24" } },
  { "type": "portmap", "capabilities": { "portMappings": true } } ] }
END
  cat >/etc/containerd/config.toml <<END
version = 2
plugins."io.containerd.internal.v1.opt".path = "/var/lib/containerd/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "lab/busybox:1"
restrict_oom_score_adj = true  # for a root without CAP_SYS_RESOURCE
cni.bin_dir = "/usr/lib/cni"
registry.config_path = "/etc/containerd/certs.d"
END
  cat >/etc/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
clusterDNS: [10.88.0.2]
clusterDomain: cluster.local
volumePluginDir: /var/lib/flex
protectKernelDefaults: true
oomScoreAdj: 0
failSwapOn: false
evictionHard: { memory.available: "0%" }
imageGCHighThresholdPercent: 100
END
  mkdir -p /var/lib/volumes/{1..8}
  service start containerd
  await ctr -n k8s.io images import busybox.tar
  service start kubelet
  mkdir -p "$H/opt"; mount --bind "$H/opt" /opt; mount -t tmpfs tmpfs /usr/local/sbin
  # A caller in a pod must not become the parent of a service, so it asks the node.
  mkfifo /run/systemctl.{request,reply}
  printf '#!/bin/sh\necho "$1 $2" >/run/systemctl.request; read code </run/systemctl.reply; exit $code\n' >/usr/local/sbin/systemctl
  chmod +x /usr/local/sbin/systemctl
  while read -r action unit </run/systemctl.request; do
    service "$action" "$unit" && code=0 || code=1; echo $code >/run/systemctl.reply
  done &
}

# service is-active|enable|disable|daemon-reload|start|restart|stop UNIT
service() {
  local command ready=(true) old
  [[ $1 != enable && $1 != disable && $1 != daemon-reload ]] || return 0
  case $2 in
    containerd) command=(containerd) ready=(ctr version) ;;
    kubelet) command=(kubelet --config /etc/kubelet.yaml --kubeconfig kubeconfig --node-ip "10.88.0.1$I") ;;
    *) eval "command=($(sed -n 's/^ExecStart=//p' "/etc/systemd/system/$2"))" ;;
  esac
  [ "$2" != dockless-snapshotter.service ] || ready=(grep -q /run/dockless-snapshotter/snapshotter.sock /proc/net/unix)
  old=$(cat "$H/$2.pid" 2>/dev/null) || true
  case $1 in
    is-active) test -e "/proc/${old:-none}"; return ;;
    start) [ ! -e "/proc/${old:-none}" ] || return 0 ;;
    restart | stop)
      if kill "$old" 2>/dev/null; then timeout 10 tail --pid "$old" -s 0.1 -f /dev/null || kill -KILL "$old"; fi
      [ "$1" = restart ] || return 0 ;;
    *) return 1 ;;
  esac
  ("${command[@]}" >>"$H/$2.log" 2>&1 & echo $! >"$H/$2.pid"); (await "${ready[@]}")
}

volumes() {
  cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: lab, annotations: { storageclass.kubernetes.io/is-default-class: "true" } }
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
  for i in $(seq "$1"); do for v in {1..8}; do cat <<END; done; done
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: node$i-$v }
spec:
  storageClassName: lab
  capacity: { storage: 1Ti }
  accessModes: [ReadWriteOnce]
  local: { path: /var/lib/volumes/$v }
  nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [node$i] }] }] } }
END
}

up() {
  [[ $1 = [1-9] ]] || die "NODES is a number from 1 to 9"
  [ -d /sys/fs/cgroup/memory ] || die "cgroup v1 is needed"
  ! pid 0 >/dev/null || die "a cluster is up in $D"
  [ ! -e "$D" ] || [ -e "$D/Corefile" ] || die "$D exists and is no lab"
  down; rm -rf "$D"; mkdir -p "$D"; files
  trap down EXIT
  start 0; await on 0 kubectl get --raw /readyz
  for i in $(seq "$1"); do
    start "$i"
    nsenter -t "$(pid 0)" -n ip link add "p$i" master e0 up type veth peer name e0 netns "$(pid "$i")"
    on 0 ip route add "10.244.$i.0/24" via "10.88.0.1$i"
  done
  volumes "$1" | on 0 kubectl create -f - >/dev/null
  for i in $(seq "$1"); do await on 0 kubectl wait --for condition=Ready "node/node$i"; done
  await on 0 kubectl get serviceaccount default
  trap - EXIT; echo "lab up: $1 nodes"
}

# With the first process of a host end all its others, its mounts and its network.
down() {
  for i in {9..0}; do if p=$(pid "$i"); then kill -KILL "$p"; fi; done
  [ -f "$D/cgroups" ] || return 0
  while read -r group; do [ ! -d "$group" ] || await find "$group" -depth -type d -delete; done <"$D/cgroups"
  rm -f "$D/cgroups" "$D"/?/pid
}

case ${1:-} in
  up) up "${2:?name the number of nodes}" ;;
  load) load "${2:?name an image archive}" ;;
  exec) on "${@:2}" ;;
  down | boot) "$@" ;;
  *) sed -n '2,11s/^# //p' "$SELF"; exit 2 ;;
esac
