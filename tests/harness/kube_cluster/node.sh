#!/bin/bash
# The first process of the cluster's namespaces, which cluster.sh starts in the cluster's directory. It runs the control
# plane and the node, and exits when one of their components does.
set -euo pipefail
if (($$ != 1)); then
    echo "node.sh changes mounts and routes, so it needs its own namespaces: run cluster.sh instead" >&2
    exit 1
fi
images=$1
config=$(dirname "$0")/config
node_address=10.200.0.1
service_network=10.201.0.0/24
# /proc still belongs to the host here.
read -r host_pid _ </proc/self/stat
export KUBECONFIG=$PWD/kubeconfig
# Trades memory for processor time.
export GOGC=300

start() {
    "$@" &>"logs/$1.log" &
}

retry() {
    until "$@" &>logs/startup.log; do
        if ((SECONDS > 240)); then
            echo "timed out waiting for: $*" >&2
            exit 1
        fi
        sleep 1
    done
}

# Replaces the file $1 with the text $2, only in this mount namespace.
shadow_file() {
    local replacement
    replacement=$(mktemp --tmpdir=/run)
    echo "$2" >"$replacement"
    chmod 644 "$replacement"
    mount --bind "$replacement" "$1"
}

# The cluster has its own cgroup only in the hierarchies that the host has mounted.
list_v1_hierarchies() {
    local controllers
    while IFS=: read -r _ controllers _; do
        if [[ $controllers && -d /sys/fs/cgroup/${controllers#name=} ]]; then echo "$controllers"; fi
    done </proc/self/cgroup
}

mount_v1_cgroups() {
    local controllers controller
    mount -t tmpfs tmpfs /sys/fs/cgroup
    for controllers; do
        mount --mkdir -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
        [[ $controllers = *,* ]] || continue
        for controller in ${controllers//,/ }; do
            ln -s "$controllers" "/sys/fs/cgroup/$controller"
        done
    done
}

mount_v2_cgroups() {
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    # The root must have no processes before it can delegate its controllers.
    mkdir /sys/fs/cgroup/node
    echo 0 >/sys/fs/cgroup/node/cgroup.procs
    sed -E 's/\w+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
}

isolate_filesystems() {
    local mount_cgroups=mount_v1_cgroups hierarchies path
    mapfile -t hierarchies < <(list_v1_hierarchies)
    [[ ! -e /sys/fs/cgroup/cgroup.controllers ]] || mount_cgroups=mount_v2_cgroups
    mount --no-mtab -t proc proc /proc
    # All state is in memory, so it needs no disk syncs and disappears with the namespace.
    for path in /run /var/lib /var/log; do
        mount --no-mtab -t tmpfs -o mode=755 tmpfs $path
    done
    mount -t sysfs sysfs /sys
    $mount_cgroups "${hierarchies[@]}"
    # The kubelet writes these kernel settings, which no namespace isolates.
    for path in /proc/sys/{kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}},vm/{overcommit_memory,panic_on_oom}}; do
        [[ ! -e $path ]] || shadow_file "$path" "$(<"$path")"
    done
    # With systemd-resolved, the file is a link into /run.
    path=$(realpath --canonicalize-missing /etc/resolv.conf)
    [[ $path != /run/* ]] || install -D /dev/null "$path"
    shadow_file "$path" "nameserver $node_address"$'\nsearch cluster.local\noptions ndots:3'
    mount --make-rshared /
    cp -r "$config" /run/config
}

# Both ends of the link are in this namespace and there is no default route, so no packet can leave the cluster.
create_network() {
    hostname node
    ip -batch - <<EOF
link set lo up
link add eth0 type veth peer name unused
link set unused up
link set eth0 up
address add $node_address/24 dev eth0
route add $service_network dev eth0
EOF
}

create_certificate() {
    openssl req -x509 -days 7 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout "$1.key" -out "$1.crt" -subj "${@:2}"
}

create_credentials() {
    local signed=(-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE)
    local names=IP:$node_address,IP:10.201.0.1,DNS:kubernetes.default.svc,DNS:kubernetes.default.svc.cluster.local
    create_certificate ca /CN=test-cluster
    create_certificate server /CN=kube-apiserver "${signed[@]}" -addext "subjectAltName=$names"
    create_certificate admin /O=system:masters/CN=admin "${signed[@]}"
    openssl genpkey -quiet -algorithm RSA -out service-accounts.key
    install --mode 600 /run/config/kubeconfig.yaml "$KUBECONFIG"
}

start_api_server() {
    start etcd --data-dir /var/lib/etcd
    start kube-apiserver --advertise-address $node_address --etcd-servers http://127.0.0.1:2379 \
        --tls-cert-file server.crt --tls-private-key-file server.key --client-ca-file ca.crt --authorization-mode RBAC \
        --kubelet-client-certificate admin.crt --kubelet-client-key admin.key --kubelet-preferred-address-types InternalIP \
        --service-account-issuer https://kubernetes.default.svc.cluster.local \
        --service-account-signing-key-file service-accounts.key --service-account-key-file service-accounts.key \
        --service-cluster-ip-range $service_network \
        --audit-policy-file /run/config/audit.yaml --audit-log-path audit.jsonl --audit-log-maxsize 10000
}

start_container_runtime() {
    local archive
    start containerd --config /run/config/containerd.toml
    retry ctr version
    for archive in "$images"/*.tar; do
        ctr --namespace k8s.io images import "$archive"
    done
}

start_api_clients() {
    local single_instance=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
    start kube-scheduler "${single_instance[@]}"
    start kube-controller-manager "${single_instance[@]}" --root-ca-file ca.crt --flex-volume-plugin-dir /run/volume-plugins \
        --service-account-private-key-file service-accounts.key --kube-api-qps 200 --node-monitor-grace-period 10m
    start kubelet --kubeconfig "$KUBECONFIG" --config /run/config/kubelet.yaml --node-ip $node_address --client-ca-file "$PWD/ca.crt"
    # The zeros keep kube-proxy from changing the host's connection tracking limits.
    start kube-proxy --kubeconfig "$KUBECONFIG" --bind-address $node_address --oom-score-adj 0 --iptables-min-sync-period 0s \
        --conntrack-{max-per-core,tcp-timeout-close-wait,tcp-timeout-established}=0
    start coredns -conf /run/config/Corefile
}

create_volumes() {
    local name
    for name in volume-{1..16}; do
        install -d --mode 777 "/var/lib/volumes/$name"
        sed "s/NAME/$name/" /run/config/volume.yaml
    done | kubectl create --validate=false --filename -
}

write_enter_script() {
    cat >enter <<EOF
#!/bin/bash
unset {http,https,all,no}_proxy {HTTP,HTTPS,ALL,NO}_PROXY
export HOME=${HOME@Q} KUBECONFIG=${KUBECONFIG@Q} PATH=${PATH@Q}
exec nsenter --target $host_pid --mount --net --pid --uts --wdns="\$PWD" "\$@"
EOF
    chmod +x enter
}

mkdir logs
exec >logs/node.log
trap 'tail --lines 15 logs/* >&2' EXIT
isolate_filesystems
create_network
write_enter_script
create_credentials 2>&1
start_api_server
start_container_runtime
retry kubectl get --raw /readyz
start_api_clients
create_volumes
retry kubectl wait node/node --for condition=Ready
retry kubectl get serviceaccount/default configmap/kube-root-ca.crt
retry getent hosts kubernetes.default.svc.cluster.local
touch ready
wait -n
