#!/bin/bash
# Runs a single-node Kubernetes cluster in its own Linux namespaces, until it receives SIGTERM or SIGINT or the process
# OWNER_PID exits. It then removes its processes, its cgroups and DIRECTORY. Needs root.
#
# DIRECTORY must not exist. DIRECTORY/ready appears when pods can start, and `DIRECTORY/enter COMMAND...` runs a command
# on the node. IMAGES is the directory that images.sh has filled.
set -euo pipefail
usage="usage: cluster.sh DIRECTORY IMAGES [OWNER_PID]"
directory=$(realpath --canonicalize-missing "${1:?$usage}")
images=$(realpath "${2:?$usage}")
owner_pid=${3:-$$}
scripts=$(dirname "$(realpath "$0")")
cgroup_name=revolve-kube-$$
cgroups=()
# The scheduler treats a cgroup like one process. On a busy host, a whole cluster needs the weight of several.
cpu_weight=3

create_v1_cgroups() {
    local controllers path parent
    while IFS=: read -r _ controllers path; do
        parent=/sys/fs/cgroup/${controllers#name=}
        # The kernel also lists hierarchies that are mounted only in some container.
        [[ $controllers && -d $parent ]] || continue
        # In a container, the caller's own cgroup may be mounted as the root.
        [[ ! -d $parent$path ]] || parent+=$path
        mkdir "$parent/$cgroup_name"
        cgroups+=("$parent/$cgroup_name")
        case ,$controllers, in
            *,cpuset,*) cp "$parent"/cpuset.{cpus,mems} "$parent/$cgroup_name" ;;
            *,cpu,*) echo $((cpu_weight * 1024)) >"$parent/$cgroup_name/cpu.shares" ;;
        esac
    done </proc/self/cgroup
}

# A v2 cgroup that contains processes cannot delegate controllers, so this uses the nearest ancestor that does.
create_v2_cgroup() {
    local parent
    parent=$(realpath "/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)")
    until grep -q '\bcpu\b.*memory.*pids' "$parent/cgroup.subtree_control"; do
        if [[ $parent = /sys/fs/cgroup ]]; then
            echo "no cgroup delegates the cpu, memory and pids controllers; see docs/testing.md" >&2
            exit 1
        fi
        parent=$(dirname "$parent")
    done
    mkdir "$parent/$cgroup_name"
    cgroups+=("$parent/$cgroup_name")
    echo $((cpu_weight * 100)) >"$parent/$cgroup_name/cpu.weight"
}

# Only the child of `unshare` joins the cgroups, because node.sh must be able to move every process in them.
run_node() {
    # shellcheck disable=SC2016
    local join='for cgroup in "${@:2}"; do echo 0 >"$cgroup/cgroup.procs"; done; exec unshare --cgroup "$0" "$1"'
    cd "$directory"
    exec env -i PATH="$PATH:/usr/sbin:/sbin" HOME="$directory" unshare --ipc --mount --net --pid --uts --kill-child \
        bash -ec "$join" "$scripts/node.sh" "$images" "${cgroups[@]}"
}

remove_cgroup() {
    local deadline=$((SECONDS + 60)) error
    # A cgroup is busy until the last of its processes has exited.
    until error=$(find "$1" -type d -delete 2>&1); do
        if ((SECONDS > deadline)); then
            echo "$error" >&2
            return 1
        fi
        sleep 0.2
    done
}

# When the first process of the PID namespace dies, the kernel kills the others and releases their mounts and network.
clean_up() {
    local status=$? children cgroup
    trap '' HUP INT TERM
    set +e
    mapfile -t children < <(jobs -pr)
    disown -a
    ((${#children[@]} == 0)) || kill -KILL "${children[@]}"
    for cgroup in "${cgroups[@]}"; do
        remove_cgroup "$cgroup" || status=1
    done
    rm -rf --one-file-system "$directory" || status=1
    exit "$status"
}

mkdir --mode 700 "$directory"
trap clean_up EXIT
trap 'exit 0' HUP INT TERM
if [[ -e /sys/fs/cgroup/cgroup.controllers ]]; then create_v2_cgroup; else create_v1_cgroups; fi
run_node &
tail --pid "$owner_pid" -f /dev/null &
wait -n
