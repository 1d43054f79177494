#!/bin/bash
# pgbench on a volume of one node and of three, beside ext4 on a plain loop device, in interleaved rounds.
# Needs root and Debian's postgresql-15. Usage: bench-volumes.sh DOCKLESS [ROUNDS] [SECONDS]
set -euo pipefail
dockless=$(realpath "$1") rounds=${2:-3} seconds=${3:-20}
PATH=/usr/lib/postgresql/15/bin:$PATH
work=$(mktemp -d /var/tmp/dockless-bench.XXXXXX)
chmod 755 "$work"
cd "$work"
nodes=()

postgres() { setpriv --reuid=postgres --regid=postgres --clear-groups "$@"; }
on() { DOCKLESS_DATA=$work/$1 "$dockless" "${@:2}"; }

finish() {
    set +e
    for place in plain one three; do
        postgres pg_ctl -s -m immediate -D "$place/pg" stop 2>/dev/null
    done
    umount plain
    on alone volume unmount data --force >/dev/null
    on first volume unmount data --force >/dev/null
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
    pgbench -q -i -s 2 -h "$work/$place.socket" -U postgres postgres 2>/dev/null
    sync -f "$place"
done

echo "transactions per second, 4 clients"
echo "plain one three"
for _ in $(seq "$rounds"); do
    for place in plain one three; do
        pgbench -n -c 4 -T "$seconds" -h "$work/$place.socket" -U postgres postgres | awk '/^tps/ { printf "%.0f ", $3 }'
    done
    echo
done
echo "peak memory of the nodes: alone, then the three members"
for node in "${nodes[@]}"; do awk '/VmHWM|RssAnon/ { printf "%s %d MiB  ", $1, $2 / 1024 } END { print "" }' "/proc/$node/status"; done
