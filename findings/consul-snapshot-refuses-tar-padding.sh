#!/usr/bin/env bash
# Consul 1.7.3: its own snapshot is refused after `tar` has unpacked and packed it again.
#
# A snapshot is a tar.gz archive of three files, one of which has the checksums of the others. GNU tar
# and Python's `tarfile` fill an archive with zeros up to a multiple of 10,240 bytes, as POSIX
# describes. Consul stops reading at the end mark, and takes the remaining zeros for damage. So an
# intact backup that was repacked is refused, unless tar is told not to pad it.
#
# Observed from `consul snapshot inspect`, with the number of bytes replaced by N:
#   as saved: accepted
#   repacked: Error verifying snapshot: N unread uncompressed bytes remain
#   repacked with --blocking-factor=1: accepted
#
# The script fails if the output differs. It needs micromamba and GNU tar.
set -euo pipefail

folder=$(mktemp -d)
trap 'kill ${agent:-} 2>/dev/null; wait; rm -rf "$folder"' EXIT
micromamba create --quiet --yes --prefix "$folder/env" --channel conda-forge consul=1.7.3 > /dev/null
cd "$folder"
PATH=$folder/env/bin:$PATH

read -r http raft gossip < <(python3 -c '
import socket
listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
print(*(sock.getsockname()[1] for sock in listeners))')
consul agent -dev -http-port "$http" -server-port "$raft" -serf-lan-port "$gossip" \
    -serf-wan-port -1 -dns-port -1 -grpc-port -1 -hcl 'disable_update_check = true' > log 2>&1 &
agent=$!
for _ in $(seq 60); do
    consul snapshot save -http-addr "127.0.0.1:$http" saved.snap > /dev/null 2>&1 && break
    sleep 1
done

tar -xzf saved.snap
tar -czf padded.snap meta.json state.bin SHA256SUMS
tar -czf plain.snap --blocking-factor=1 meta.json state.bin SHA256SUMS

verdict() {
    if answer=$(consul snapshot inspect "$1" 2>&1); then echo accepted; else sed -E 's/[0-9]+/N/' <<< "$answer"; fi
}
output="as saved: $(verdict saved.snap)
repacked: $(verdict padded.snap)
repacked with --blocking-factor=1: $(verdict plain.snap)"
echo "$output"

expected="as saved: accepted
repacked: Error verifying snapshot: N unread uncompressed bytes remain
repacked with --blocking-factor=1: accepted"
[ "$output" = "$expected" ] || { echo "The behaviour has changed." >&2; exit 1; }
