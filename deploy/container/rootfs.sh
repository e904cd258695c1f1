#!/bin/sh
# Lays out all that the image holds: the program, the libraries it names, certificates of public authorities, and a
# user. No shell, no package manager, nothing else. Usage: rootfs.sh PROGRAM FOLDER
set -eu
program=$1
root=$2

mkdir -p "$root/usr/bin" "$root/etc/ssl/certs" "$root/etc/revolve" "$root/var/lib/revolve" "$root/var/lib/revolve-members" \
    "$root/tmp"
cp "$program" "$root/usr/bin/revolve"
chmod 0755 "$root/usr/bin/revolve"

if [ "$(uname -m)" != aarch64 ] && [ "$(od -An -j18 -N1 -tu1 "$program" | tr -d ' ')" = 183 ]; then
    # A program that was cross-compiled for arm64 gets the libraries of Debian's cross compiler.
    install -D -t "$root/lib" /usr/aarch64-linux-gnu/lib/ld-linux-aarch64.so.1
    aarch64-linux-gnu-objdump --private-headers "$program" | sed -n 's/^ *NEEDED *//p' | while read -r library; do
        install -D -t "$root/lib/aarch64-linux-gnu" "/usr/aarch64-linux-gnu/lib/$library"
    done
else
    # `libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x…)`, and the loader: `/lib64/ld-linux-x86-64.so.2 (0x…)`.
    ldd "$program" | sed -n 's/^\t\(.* => \)\{0,1\}\(\/[^ ]*\) (.*$/\2/p' | while read -r library; do
        # The image has no ld.so.cache, so the loader would not find a library in a directory such as /opt/gcc/lib.
        case $library in
            /lib/* | /lib64/* | /usr/lib/"$(uname -m)"-linux-gnu/*) install -D "$library" "$root$library" ;;
            *) install -D -t "$root/lib/$(uname -m)-linux-gnu" "$library" ;;
        esac
    done
fi

install -D -m 0644 "$(dirname "$0")/../../LICENSE" "$root/usr/share/doc/revolve/copyright"
cp -L /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/ca-certificates.crt"
printf 'revolve:x:65532:65532:revolve:/var/lib/revolve:/nonexistent\n' > "$root/etc/passwd"
printf 'revolve:x:65532:\n' > "$root/etc/group"
# Without it the resolver asks DNS before /etc/hosts.
printf 'hosts: files dns\n' > "$root/etc/nsswitch.conf"
chmod 0755 "$root"
chmod 0700 "$root/var/lib/revolve" "$root/var/lib/revolve-members"
chmod 1777 "$root/tmp"
