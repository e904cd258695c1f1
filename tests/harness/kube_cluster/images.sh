#!/bin/bash
# Builds the test cluster's images from the host's files, as archives in DIRECTORY. Archives that are up to date are kept.
set -euo pipefail
usage="usage: images.sh DIRECTORY REVOLVE_BINARY POSTGRES_BIN_DIRECTORY"
directory=${1:?$usage}
revolve=${2:?$usage}
postgres_bin=${3:?$usage}
scripts=$(dirname "$(realpath "$0")")
repository=$scripts/../../..
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$repository/Cargo.toml")
work=$directory/work
root=$work/root

add_files() {
    cp --recursive --dereference --parents --target-directory "$root" "$@"
}

add_with_libraries() {
    local libraries
    mapfile -t libraries < <(ldd "$@" | grep -oP '/\S+(?= \(0x)' | sort -u)
    # The cache lets the loader find the libraries that are outside its default directories.
    add_files "$@" "${libraries[@]}" /etc/ld.so.cache
}

# Each fill_* function fills $root, and sets $settings to its fields of the image configuration.
fill_busybox() {
    local applet
    install -D "$(command -v busybox)" "$root/bin/busybox"
    for applet in $(busybox --list | grep -vx busybox); do
        ln -s busybox "$root/bin/$applet"
    done
    install -d --mode 1777 "$root/tmp"
    install -d "$root/etc"
    echo root:x:0:0::/:/bin/sh >"$root/etc/passwd"
    settings='"Cmd": ["sleep", "365d"], "StopSignal": "SIGKILL", "Env": ["PATH=/bin"]'
}

fill_app() {
    local library driver=/usr/lib/python3/dist-packages/psycopg2
    library=$(/usr/bin/python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
    fill_busybox
    # tar keeps the modification times, without which Python would recompile its library at every start.
    tar -C / -c --exclude 'config-*' --exclude test "${library#/}" "${driver#/}" | tar -C "$root" -x
    add_with_libraries /usr/bin/python3 "$library"/lib-dynload/_{ssl,hashlib}.*.so "$driver"/*.so
    install "$scripts/app.py" "$root/usr/bin/app"
    settings='"Cmd": ["/usr/bin/app"], "User": "1000:1000", "Env": ["PATH=/usr/bin:/bin"]'
}

fill_postgres() {
    fill_busybox
    add_with_libraries "$postgres_bin"/{postgres,initdb,pg_ctl,pg_isready,psql} /usr/bin/{locale,setpriv} \
        "$("$postgres_bin/pg_config" --pkglibdir)"/{plpgsql,dict_snowball}.so
    add_files "$("$postgres_bin/pg_config" --sharedir)" /usr/share/zoneinfo/UTC
    echo postgres:x:999:999::/var/lib/postgresql:/bin/sh >>"$root/etc/passwd"
    install -d --owner 999 --group 999 "$root"/var/{lib,run}/postgresql
    install "$scripts/postgres.sh" "$root/usr/bin/docker-entrypoint.sh"
    settings='"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["postgres"], "StopSignal": "SIGINT",
        "Env": ["PATH='$postgres_bin':/usr/bin:/bin", "PGDATA=/var/lib/postgresql/data"]'
}

# The last stage of deploy/container/Containerfile.
fill_revolve() {
    strip -o "$work/revolve" "$revolve"
    "$repository/deploy/container/rootfs.sh" "$work/revolve" "$root"
    chown 65532:65532 "$root"/var/lib/*
    settings='"Entrypoint": ["/usr/bin/revolve"], "Cmd": ["server", "--config", "/etc/revolve/node.toml"],
        "User": "65532:65532", "Env": ["PATH=/usr/bin", "REVOLVE_DATA=/var/lib/revolve"]'
}

# Writes NAME.tar in the format of `docker save`, unless SOURCE and this script are unchanged.
build_image() {
    local name=$1 tag=$2 source=$3 stamp settings digest
    stamp=$(stat --dereference --format '%i %s %y' "$source" "$0")
    [[ ! -e $directory/$name.stamp || $(<"$directory/$name.stamp") != "$stamp" ]] || return 0
    rm -rf "$work"
    mkdir -p "$root"
    "fill_$name"
    digest=$(tar -C "$root" --numeric-owner -c . | tee "$work/layer" | openssl sha256 -r)
    printf '{"os": "linux", "architecture": "%s", "config": {%s}, "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' \
        "$(dpkg --print-architecture)" "$settings" "${digest%% *}" >"$work/config"
    printf '[{"RepoTags": ["%s"], "Config": "config", "Layers": ["layer"]}]' "$tag" >"$work/manifest.json"
    tar -C "$work" -cf "$work/archive" manifest.json config layer
    mv "$work/archive" "$directory/$name.tar"
    echo "$stamp" >"$directory/$name.stamp"
    rm -r "$work"
}

umask 022
mkdir -p "$directory"
exec {lock}>"$directory/lock"
flock "$lock"
build_image busybox localhost/busybox:1 "$(command -v busybox)"
build_image app localhost/app:1 "$scripts/app.py"
# It has the name of the public image, so that the manual's examples run unchanged.
build_image postgres docker.io/library/postgres:17 "$scripts/postgres.sh"
build_image revolve "localhost/revolve:$version" "$revolve"
