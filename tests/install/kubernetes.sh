#!/usr/bin/env bash
# Runs a Kubernetes cluster in the current directory until its input ends, and then removes it with the directory.
# kubernetes.ts sets NAME (of the link and the cgroup), NET (the first half of all addresses) and NODES.
#
# All programs share one network without a default route, and one space of process ids, whose end kills them all.
# NET.0.1 is the API server, NET.0.2 this machine, NET.0.1N node N, NET.N.* its pods, and NET.96.* the Services.
set -euo pipefail


cgroup_roots() {
  if [[ -e /sys/fs/cgroup/cgroup.procs ]]; then echo /sys/fs/cgroup; else echo /sys/fs/cgroup/*; fi
}

remove() {
  ip link delete "$NAME" 2>/dev/null || true
  for root in $(cgroup_roots); do
    [[ ! -d $root/$NAME ]] || find "$root/$NAME" -depth -type d -delete
  done
  rm -rf --one-file-system "$PWD"
}

# A subshell, because Deno kills its children when it fails.
main() (
  trap remove EXIT
  # The end of the input stops the cluster, also when the test is interrupted.
  trap : INT TERM
  unshare --net --mount --pid --fork --mount-proc --kill-child bash "$0" cluster 9</proc/self/ns/net
)

start() {
  "$@" >"$1.log" 2>&1 &
}

network() {
  ip link set lo up
  ip link add machine type veth peer name "$NAME" netns /proc/self/fd/9
  ip address add "$NET.0.1/30" dev machine
  ip link set machine up
  ip link add services up type bridge
  ip route add "$NET.96.0/24" dev services src "$NET.0.1"
  sysctl -qw net.ipv4.ip_forward=1
  nsenter --net=/proc/self/fd/9 ip -batch - <<END
address add $NET.0.2/30 dev $NAME
link set $NAME up
route add $NET.0.0/16 via $NET.0.1
END
  exec 9<&-
}

# The image that holds a pod's namespaces.
pause_image() {
  tar -chf layer.tar -C /usr/bin catatonit
  cat >image.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Entrypoint": ["/catatonit", "-P"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d' ' -f1)"]}}
END
  echo '[{"Config": "image.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}]' >manifest.json
  tar -cf pause.tar manifest.json image.json layer.tar
}

control_plane() {
  local token controllers
  token=$(cat /proc/sys/kernel/random/uuid)
  echo "$token,admin,1,system:masters" >tokens
  openssl genrsa -out key 2048
  cat >kubeconfig <<END
clusters: [{name: test, cluster: {server: "https://$NET.0.1:6443", certificate-authority: $PWD/apiserver.crt}}]
users: [{name: admin, user: {token: $token}}]
contexts: [{name: test, context: {cluster: test, user: admin}}]
current-context: test
END
  chmod 600 kubeconfig
  start etcd --unsafe-no-fsync --heartbeat-interval=1000 --election-timeout=5000
  start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address="$NET.0.1" --cert-dir=. \
    --token-auth-file=tokens --authorization-mode=RBAC --service-cluster-ip-range="$NET.96.0/24" \
    --service-account-issuer=test --service-account-key-file=key --service-account-signing-key-file=key \
    --kubelet-preferred-address-types=InternalIP --enable-priority-and-fairness=false \
    --feature-gates=PodTopologyLabelsAdmission=true
  # The test gives up on a cluster that does not come up, which ends this wait.
  until kubectl get --raw /readyz &>/dev/null; do sleep 0.5; done
  controllers=statefulset,deployment,replicaset,job,cronjob,ttl-after-finished,disruption,endpointslice,nodelifecycle
  controllers+=,garbagecollector,podgc,namespace,serviceaccount,root-ca-cert-publisher
  controllers+=,persistentvolume-binder,pvc-protection,pv-protection
  start kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 \
    --controllers="$controllers" --root-ca-file=apiserver.crt --flex-volume-plugin-dir="$PWD/plugins" \
    --node-monitor-grace-period=5m
  start kube-scheduler --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
  # The size of the connection table belongs to the whole machine.
  start kube-proxy --kubeconfig=kubeconfig --hostname-override=node-1 --proxy-mode=nftables --conntrack-max-per-core=0 \
    --oom-score-adj=0
}

cluster() {
  network
  pause_image
  mount -t tmpfs tmpfs /run
  # A kubelet would change these for the whole machine.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
  {
    control_plane
    for number in $(seq "$NODES"); do unshare --mount --uts bash "$0" node "$number" & done
  } &
  read -r || true
}

node() {
  local node=node-$1 address=$NET.0.1$1 zones=(- a b c)
  hostname "$node"
  ip address add "$address/32" dev lo
  for root in $(cgroup_roots); do mkdir -p "$root/$NAME/$node"; done
  mkdir -p "$node"/{lib,log,cni}
  cd "$node"
  mount --bind lib /var/lib
  mount --bind log /var/log
  mount -t tmpfs tmpfs /run
  mount --make-rshared /
  cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "$NET.$1.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
  cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
grpc.address = "$PWD/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni" }
END
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: $address
healthzPort: 0
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix://$PWD/containerd.sock
cgroupRoot: /$NAME/$node
clusterDomain: cluster.local
clusterDNS: [$NET.0.2]
resolvConf: ""
volumePluginDir: $PWD/plugins
oomScoreAdj: 0
failSwapOn: false
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
END
  start containerd --config=containerd.toml
  until ctr --address=containerd.sock --namespace=k8s.io images import ../pause.tar &>/dev/null; do sleep 0.2; done
  start kubelet --config=kubelet.yaml --kubeconfig="$KUBECONFIG" --node-ip="$address" --housekeeping-interval=1m \
    --node-labels="topology.kubernetes.io/zone=zone-${zones[$1]}"
  wait
}

"${@:-main}"
