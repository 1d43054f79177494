#!/usr/bin/env bash
# Measures lazy start beside a full pull and soci-snapshotter, over a shaped link. Needs root, and the tools of
# `cargo xtask test --clients`.
#
#   xtask/bench-lazy-start.sh LAYOUT:TAG [ROUNDS] [MBIT]
#
# LAYOUT:TAG is an OCI layout with a large gzip image that has python3, tar and sh on its PATH.
set -euo pipefail
[ "${IN_NAMESPACE:-}" ] || IN_NAMESPACE=1 exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"

layout=${1:?name an OCI layout and a tag} rounds=${2:-3} mbit=${3:-100}
top=$(realpath "$(dirname "$0")/..")
dockless=${DOCKLESS_BIN:-$top/target/release/dockless}
# Debian 13 has other programs there, which need its libraries.
mkdir -p "${work:=$(mktemp -d)}/bin"
ln -s "$top"/target/tools/trixie/usr/bin/{containerd,containerd-shim-runc-v2,ctr,soci,soci-snapshotter-grpc} "$work/bin"
PATH=$work/bin:/usr/sbin:/usr/bin
mount -t tmpfs tmpfs /run
mkdir -p /var/lib/soci-snapshotter-grpc

await() { for _ in $(seq 3000); do "$@" >/dev/null 2>&1 && return; sleep 0.02; done; echo "gave up on: $*" >&2; exit 1; }
now() { date +%s.%N; }
received() { awk '$1 == "near:" { print $2 }' /proc/net/dev; }
far() { ip netns exec far "$@"; }

ip link set lo up
ip netns add far
ip link add near type veth peer name far netns far
ip addr add 10.78.0.2/24 dev near
ip link set near up
far ip addr add 10.78.0.1/24 dev far
far ip link set far up
far ip link set lo up
far tc qdisc add dev far root tbf rate "${mbit}mbit" burst 128kb latency 100ms

unset DOCKLESS_BIN
export DOCKLESS_SWARM_COPIES=1 DOCKLESS_SWARM_MDNS=false
DOCKLESS_INDEX_SOCI='**' far "$dockless" serve --tls-name 10.78.0.1 --listen 0.0.0.0:5000 --data "$work/origin" >"$work/origin.log" 2>&1 &
await "$dockless" healthcheck --data "$work/origin"
export SSL_CERT_FILE=$work/origin/keys/authority.pem CURL_CA_BUNDLE=$work/origin/keys/authority.pem
far skopeo copy --quiet --dest-tls-verify=false "oci:$layout" docker://127.0.0.1:5000/app:1
"$dockless" swarm create --data "$work/origin" >/dev/null
token=$("$dockless" swarm token --data "$work/origin" | grep -o 'dls1-[^@]*')@10.78.0.1
manifest=$(curl -s https://10.78.0.1:5000/v2/app/manifests/1)
size=$(grep -o '"size": *[0-9]*' <<<"$manifest" | awk -F: '{ sum += $2 } END { print sum }')
digest=$(curl -sI https://10.78.0.1:5000/v2/app/manifests/1 | grep -o 'sha256:[0-9a-f]*' | head -1)
soci_index() { curl -s "https://10.78.0.1:5000/v2/app/referrers/$digest" | grep -o 'sha256:[0-9a-f]*' | head -1 | grep .; }
until soci_index >/dev/null; do sleep 1; done
echo "image: $((size / 1000000)) MB, link: $mbit Mbit/s"

# Starts an empty machine for one of: full, soci, dockless.
begin() {
    here=$(mktemp -d -p "$work") daemons=()
    printf 'version = 2\nroot = "%s/root"\nstate = "/run/containerd"\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' "$here" >"$here/config.toml"
    snapshotter=overlayfs image=10.78.0.1:5000/app:1 authority=$SSL_CERT_FILE
    case $1 in
    soci)
        mount -t tmpfs tmpfs /var/lib/soci-snapshotter-grpc
        echo 'no_prometheus = true' >"$here/soci.toml"
        soci-snapshotter-grpc --address "$here/s.sock" --root "$here/soci" --config "$here/soci.toml" >"$here/s.log" 2>&1 &
        daemons+=($!)
        ;;
    dockless)
        image=127.0.0.1:5000/app:1 authority=$here/node/keys/authority.pem
        DOCKLESS_SWARM_TOKEN=$token "$dockless" serve --data "$here/node" >"$here/node.log" 2>&1 &
        node=$! daemons+=($!)
        await curl -sf http://127.0.0.1:5000/v2/app/tags/list
        "$dockless" snapshotter --data "$here/node" --socket "$here/s.sock" --root "$here/snapshots" >"$here/s.log" 2>&1 &
        daemons+=($!)
        ;;
    esac
    if [ "$1" != full ]; then
        snapshotter=$1
        await test -S "$here/s.sock"
        printf '[proxy_plugins.%s]\ntype = "snapshot"\naddress = "%s/s.sock"\n' "$1" "$here" >>"$here/config.toml"
    fi
    printf '[[plugins."io.containerd.transfer.v1.local".unpack_config]]\nplatform = "linux/%s"\nsnapshotter = "%s"\n' \
        "$(dpkg --print-architecture)" "$snapshotter" >>"$here/config.toml"
    SSL_CERT_FILE=$authority containerd --config "$here/config.toml" >"$here/containerd.log" 2>&1 &
    daemons+=($!)
    await ctr version
    began=$(now) before=$(received)
    case $1 in
    full) ctr images pull "$image" ;;
    soci) soci image rpull --soci-index-digest "$(soci_index)" "$image" ;;
    dockless) ctr images pull --local=false --platform "linux/$(dpkg --print-architecture)" --snapshotter dockless "$image" ;;
    esac >/dev/null 2>&1
    pulled=$(now) pulled_bytes=$(($(received) - before))
}

end() {
    [ "$1" != dockless ] || "$dockless" swarm leave --force --data "$here/node" >/dev/null
    kill "${daemons[@]}"
    wait "${daemons[@]}" || true
    awk -v here="$here" 'index($2, here) == 1 { print $2 }' /proc/mounts | sort -r | xargs -r umount --lazy
    rm -rf "$here"
}

run() { ctr run --rm --net-host --snapshotter "$snapshotter" "$image" "$@"; }
report() { printf '%-9s %-13s %6.2f s %5.1f %% of the bytes\n' "$1" "$2" "$(bc <<<"$(now) - $began")" "$(bc -l <<<"100 * ($(received) - $before) / $size")"; }

first_output() { run one sh -c 'echo started' | { read -r _; report "$1" 'first output'; }; }
web_service() {
    run web python3 -m http.server --bind 127.0.0.1 8080 >/dev/null 2>&1 &
    await curl -sf http://127.0.0.1:8080/
    report "$1" 'web service'
    ctr task kill --signal KILL web
    wait $! || true
}
read_all='tar -c --one-file-system -C / . 2>/dev/null | wc -c'
everything() {
    run all sh -c "$read_all" >/dev/null
    report "$1" everything
    run warm sh -c "for i in 1 2 3; do a=\$(date +%s%N); $read_all >/dev/null; echo \$(((\$(date +%s%N) - a) / 1000000)); done" |
        sort -n | head -1 | xargs printf '%-9s warm read     %6d ms\n' "$1"
}

for _ in $(seq "$rounds"); do
    # One pull serves all three rows: its time and bytes are added to each.
    begin full
    took=$(bc <<<"$pulled - $began")
    for work_load in first_output web_service everything; do
        began=$(bc <<<"$(now) - $took") before=$(($(received) - pulled_bytes))
        $work_load full
    done
    end full
    for work_load in first_output web_service everything; do
        for kind in soci dockless; do
            # Without the order of earlier starts.
            find "$work/origin/index" -name order -delete
            begin $kind
            $work_load $kind
            end $kind
        done
    done
done

begin dockless
anonymous() { awk '$1 == "RssAnon:" { sum += $2 } END { print int(sum / 1024) }' "/proc/$node/status" "/proc/$(pgrep -n -f hold-mounts || echo "$node")/status"; }
for number in $(seq 20); do
    "$dockless" mount app:1 "$here/mount$number" --data "$here/node" >/dev/null
    cat "$here/mount$number/usr/bin/"{tar,ls} >/dev/null
done
echo "20 mounts: $(anonymous) MiB in the node and the holder"
end dockless
rm -rf "$work"
