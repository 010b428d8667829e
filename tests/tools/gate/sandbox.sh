#!/usr/bin/env bash
# Runs one job of the gate as process 1 of new PID, mount and IPC namespaces. When this script exits, the kernel kills
# the job's processes and removes its mounts, shared memory and nested namespaces.
#
# The end of standard input stops the job, so it is cleaned up even if the gate is killed.
# GATE_POSTGRES is the installation that replaces the system's; its name ends with the major version.
set -euo pipefail

# A script that sandboxes nothing would signal every process of the machine below.
((BASHPID == 1)) || exit 2

readonly GRACE_TENTHS=50

# A process that writes to a frozen file system cannot be killed. The mount may be in a nested namespace.
thaw() {
  local process path
  for process in /proc/[0-9]*; do
    for path in $(awk -v root="$TMPDIR/" 'index($2, root) == 1 && $1 ~ "^/dev/loop" { print $2 }' "$process/mounts"); do
      fsfreeze --unfreeze "$process/root$path"
    done
  done
}

# The container engine keeps its state outside the namespaces.
remove_containers() {
  podman ps --all --quiet --filter name=pgraft-test- | xargs -r podman rm --force --time=0 --volumes
  for kind in network volume; do
    podman "$kind" ls --quiet | grep ^pgraft-test- | xargs -r podman "$kind" rm --force
  done
}

clean_up() {
  set +e
  thaw
  [[ ${GATE_CONTAINERS:-} != true ]] || remove_containers
  # Some helpers remove their cgroups when they are terminated.
  kill -TERM -1
  for ((tenths = 0; tenths < GRACE_TENTHS; tenths++)); do
    kill -0 -1 || break
    sleep 0.1
  done
} &>/dev/null

# The engine's locks are in /dev/shm.
[[ ${GATE_CONTAINERS:-} == true ]] || mount -t tmpfs tmpfs /dev/shm
if [[ -n ${GATE_POSTGRES:-} ]]; then
  mkdir -p /usr/lib/postgresql
  mount -t tmpfs -o mode=755 tmpfs /usr/lib/postgresql
  ln -s "$GATE_POSTGRES" "/usr/lib/postgresql/${GATE_POSTGRES##*-}"
  # Debian's pg_wrapper would choose the version of the system's default cluster, which is now hidden.
  [[ ! -d /etc/postgresql ]] || mount -t tmpfs -o mode=755 tmpfs /etc/postgresql
fi

trap clean_up EXIT
# Bash makes a background job ignore SIGINT and SIGQUIT, which tests send.
env --default-signal "$@" </dev/null 2>&1 &
job=$!
{ read -r || kill -KILL "$job"; } <&0 &>/dev/null &
wait "$job" 2>/dev/null
