#!/bin/bash
# Volumes of one node and of three, beside ext4 on a plain loop device, in interleaved rounds.
# Needs root, curl and Debian's postgresql-15. Usage: bench-volumes.sh DOCKLESS [ROUNDS] [SECONDS] [SCALE]
# The default scale of pgbench gives a database of 1 GiB.
set -euo pipefail
dockless=$(realpath "$1") rounds=${2:-3} seconds=${3:-20} scale=${4:-70}
PATH=/usr/lib/postgresql/15/bin:$PATH
work=$(mktemp -d /var/tmp/dockless-bench.XXXXXX)
chmod 755 "$work"
cd "$work"
nodes=()

postgres() { setpriv --reuid=postgres --regid=postgres --clear-groups "$@"; }
on() { DOCKLESS_DATA=$work/$1 "$dockless" "${@:2}"; }
bench() { pgbench -n -c 4 -T "$seconds" -h "$work/$1.socket" -U postgres postgres | awk '/^tps/ { printf "%.0f ", $3 }'; }

milliseconds() {
    local begun=${EPOCHREALTIME/./}
    "$@" >/dev/null
    printf '%d ' $(((${EPOCHREALTIME/./} - begun) / 1000))
}

# Prints a line for each round, with what a function prints for each place.
compare() {
    printf '%s\nplain one three\n' "$1"
    for round in $(seq "$rounds"); do
        for place in plain one three; do "${@:2}" "$place"; done
        echo
    done
}

untar() { mkdir "$1/$round" && tar -xf files.tar -C "$1/$round" && sync -f "$1"; }

# New bytes in each round, because equal chunks are stored once. The pause lets the compaction before it end.
write() {
    head -c 256M /dev/urandom >random
    sync -f . && sleep 3
    milliseconds dd if=random of="$1/$round.bin" bs=1M conv=fsync status=none
}

# The median time of 200 pushes of a small blob to the cluster.
push() {
    for number in $(seq 200); do
        local blob=$1-$number
        curl -sSfo /dev/null -w '%{time_total}\n' -H 'content-type: application/octet-stream' --data-binary "$blob" \
            "http://127.0.0.1:19504/v2/bench/blobs/uploads/?digest=sha256:$(printf %s "$blob" | sha256sum | cut -c-64)"
    done | sort -n | awk 'NR == 100 { printf "%.1f ", $1 * 1000 }'
}

take_over() { on "$1" volume mount data "$work/$1.mount" && cat "$1.mount/pg/PG_VERSION"; }

finish() {
    set +e
    kill -CONT "${nodes[@]}"
    for place in plain one three; do
        postgres pg_ctl -s -m immediate -D "$place/pg" stop 2>/dev/null
    done
    umount plain
    on alone volume unmount data --force >/dev/null
    on first volume unmount data --force >/dev/null 2>&1
    on second volume unmount data --force >/dev/null 2>&1
    on third volume unmount data --force >/dev/null 2>&1
    kill "${nodes[@]}"
    wait
    rm -rf --one-file-system "$work"
}
trap finish EXIT

port=19500
for node in alone first second third; do
    port=$((port + 2))
    DOCKLESS_CLUSTER_LISTEN=127.0.0.1:$((port + 1)) "$dockless" serve --data "$work/$node" --listen 127.0.0.1:$port \
        >"$node.log" 2>&1 &
    nodes+=($!)
    until on $node status >/dev/null 2>&1; do
        kill -0 $! || { cat "$node.log"; exit 1; }
        sleep 0.2
    done
done
token=$(on first cluster create 2>/dev/null | awk '{ print $NF }')
on second cluster join "$token" >/dev/null
on third cluster join "$token" >/dev/null

truncate -s 10G plain.img
mkfs.ext4 -q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 plain.img
mkdir plain
mount -o loop,noatime plain.img plain
for pair in alone:one first:three; do
    on "${pair%:*}" volume create data --size 10GiB >/dev/null
    on "${pair%:*}" volume mount data "$work/${pair#*:}" >/dev/null
done

for place in plain one three; do
    install -d -o postgres "$place/pg" "$place.socket"
    postgres initdb -N -A trust "$place/pg" >/dev/null
    postgres pg_ctl -s -w -t 300 -D "$place/pg" -l "$place.socket/log" -o "-k $work/$place.socket -c listen_addresses=" start
    pgbench -q -i -s "$scale" -h "$work/$place.socket" -U postgres postgres 2>/dev/null
    sync -f "$place"
done

tar -cf files.tar -C /usr include
compare "pgbench at scale $scale with 4 clients, transactions per second" bench
compare "tar -x of $(tar -tf files.tar | wc -l) entries ($(du -m files.tar | cut -f1) MiB) and sync, ms" milliseconds untar
compare "256 MiB written and synced, ms" write

echo "push to the cluster while its volume is idle and under pgbench, ms"
push idle
bench three >/dev/null &
push loaded
wait $!

printf '\npeak memory of the nodes: alone, then the three members\n'
for node in "${nodes[@]}"; do awk '/VmHWM|RssAnon/ { printf "%s %d MiB  ", $1, $2 / 1024 } END { print "" }' "/proc/$node/status"; done

echo "mount on another member after an unmount and after the holder has stopped answering, ms"
postgres pg_ctl -s -D three/pg stop
on first volume unmount data >/dev/null
milliseconds take_over second
kill -STOP "${nodes[2]}"
milliseconds take_over third
kill -CONT "${nodes[2]}"
echo
