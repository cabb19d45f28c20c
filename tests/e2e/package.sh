#!/usr/bin/env bash
# Installs the Debian package in six Incus containers with systemd and no internet access, two per data center. Then
# stops a host and a data center by force under load, runs drills, and verifies every acknowledged payment. Needs root.
#
#   tests/e2e/package.sh BIN_DIR
set -euo pipefail
self=$(realpath "$0")
root=${self%/tests/*}
bin=$(realpath "${1:?usage: $0 BIN_DIR}")
hosts=(chengdu-1a chengdu-1b chengdu-2a chengdu-2b guiyang-1a guiyang-1b)

if [ $# -eq 1 ]; then
  # Not TMPDIR, which may be a tmpfs: the storage pool is a sparse file of 20 GiB.
  work=$(mktemp -d -p /var/tmp)
  trap 'rm -rf --one-file-system "$work"' EXIT
  mv "$("$root/scripts/package" "$bin" "$work")" "$work/dujiang.deb"
  "$root/scripts/incus" host "$work/rootfs.tar"
  "$root/scripts/incus" isolated "$work/incus" "$self" "$bin" "$work"
  exit
fi

# From here on, this is the operator's machine: it routes between the data centers and shares no files with them.
cd "$2"
export PATH=$bin:$PATH XDG_STATE_HOME=$PWD/state
step() { echo "== $* (${SECONDS} s)"; }
on() { incus exec "$1" -- "${@:2}" </dev/null; }
wait_for() {
  local deadline=$((SECONDS + 240))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "error: timed out waiting for: $*" >&2; return 1; }
    sleep 0.5
  done
}
diagnose() {
  dujiang status || true
  for host in "${hosts[@]}"; do on "$host" journalctl --unit dujiang --lines 15 --output cat | cut -c 1-300 || true; done
}
set -E
trap diagnose ERR

step "creating the servers"
printf 'architecture: %s\ncreation_date: 1\n' "$(uname -m)" >metadata.yaml
tar --create --file metadata.tar metadata.yaml
incus image import --quiet metadata.tar rootfs.tar --alias debian </dev/null
incus profile device add --quiet default root disk path=/ pool=dujiang </dev/null
for index in "${!hosts[@]}"; do
  host=${hosts[index]} network=$((index / 2 + 1))
  ((index % 2)) || incus network create --quiet "dc$network" "ipv4.address=10.$network.0.1/24" ipv6.address=none </dev/null
  incus launch --quiet debian "$host" \
    <<<"devices: {eth0: {type: nic, network: dc$network, ipv4.address: 10.$network.0.1$((index % 2 + 1))}}"
done
for host in "${hosts[@]}"; do
  wait_for on "$host" sh -c 'ip route | grep default'
  incus file push --quiet dujiang.deb "$host/root/"
  on "$host" dpkg --install /root/dujiang.deb >/dev/null
done

step "installing the platform"
on chengdu-1a dujiang init -f /usr/share/doc/dujiang/hosts.yaml --host chengdu-1a
on chengdu-1a dujiang operator create li --out /root/li.pem
incus file pull --quiet chengdu-1a/root/li.pem .
export DUJIANG_IDENTITY=$PWD/li.pem DUJIANG_CONTROL=https://10.1.0.11:7000,https://10.2.0.11:7000,https://10.3.0.11:7000
for host in "${hosts[@]:1}"; do
  dujiang token create --host "$host" --out "$host.token" >/dev/null
  incus file push --quiet "$host.token" "$host/root/token"
  on "$host" dujiang join /root/token --control "$DUJIANG_CONTROL"
done

status() { dujiang status -o json | jq --exit-status --raw-output "$@"; }
is_healthy() {
  status 'all(.hosts[]; .reporting) and all(.units[]; .unit.status.phase.name == "serving"
    and ([.replicas[] | select(.reporting and .report.state.streaming)] | length) == 2)' &&
    dujiang wait units --for condition=FullyReplicated --timeout 1s
}
has_left() { status --arg dc "$1" 'all(.units[].unit.status; .home != $dc and .phase.name == "serving")'; }
acknowledged() { grep -c '"acknowledged"' journal.jsonl; }
has_acknowledged() { [ "$(acknowledged)" -ge "$1" ]; }
wait_for_payments() { wait_for has_acknowledged $(($(acknowledged) + 50)); }

wait_for is_healthy
dujiang get hosts
touch journal.jsonl
dujiang-bank-tools load --rate 10 --accounts 20 --journal journal.jsonl 2>load.log &
load=$!
wait_for has_acknowledged 150

home=$(status '.units["unit-1"].unit.status.home')
victim=$(status --arg dc "$home" '.units["unit-1"].unit.status.placement[$dc].host')
step "losing $victim, the host of a primary"
incus stop --force "$victim"
wait_for has_left "$home"
wait_for_payments
incus start "$victim"
wait_for is_healthy

home=$(status '.units["unit-2"].unit.status.home')
step "losing the data center $home"
incus stop --force "${home}a" "${home}b"
wait_for has_left "$home"
wait_for_payments
incus start "${home}a" "${home}b"
wait_for is_healthy

step "verifying"
kill -INT $load
wait $load
dujiang verify bank --journal journal.jsonl
dujiang unit losses unit-1

step "running a drill through the API"
dujiang drill dc-loss "$(status '.units["unit-1"].unit.status.home')" --rate 10 --keys 20
step "done"
