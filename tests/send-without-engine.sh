#!/bin/sh
# Offers an archive with `dockless send` and downloads it. For machines without an engine, such as hosted Macs.
set -eu
dockless=$(cd "$(dirname "$1")" && pwd)/$(basename "$1")
folder=$(mktemp -d)
cd "$folder"
trap 'kill "${offer:-}" 2>/dev/null; rm -r "$folder"' EXIT

echo sent > text
tar -cf layer.tar text
digest=$(openssl dgst -sha256 -r layer.tar | cut -d ' ' -f 1)
printf '{"os":"linux","architecture":"arm64","rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' "$digest" > config.json
echo '[{"Config":"config.json","RepoTags":["app:1"],"Layers":["layer.tar"]}]' > manifest.json
tar -cf image.tar config.json layer.tar manifest.json

"$dockless" send ./image.tar --listen 127.0.0.1:0 > offer.log &
offer=$!
for _ in $(seq 300); do
    if grep -q '^curl' offer.log; then break; fi
    sleep 0.1
done
curl --fail --silent --output received.tar.gz "$(cut -d ' ' -f 3 offer.log)"
tar -xzOf received.tar.gz "blobs/sha256/$digest" | cmp - layer.tar
