# shellcheck shell=sh
# Reads or replaces a file of authorized keys, as its owner. All arguments arrive as lines on standard input.
set -eu
umask 077
fail() { printf '%s\n' "$1" >&2; exit 1; }
checksum() { if [ -e "$file" ]; then cksum <"$file"; else echo absent; fi; }

IFS= read -r account
IFS= read -r file
read -r action size expected
for tool in cksum flock getent mktemp readlink stat timeout; do
  command -v "$tool" >/dev/null || fail "$tool is not installed"
done
entry=$(getent passwd "$account") || fail "the account does not exist"
case $file in
  /*) ;;
  *) home=$(printf '%s\n' "$entry" | cut -d: -f6); file=/${home#/}/$file ;;
esac

# Another user who owns a part of the path could redirect the edit with a symbolic link.
check_path() {
  part=$file
  while [ -n "$part" ]; do
    if [ -e "$part" ] || [ -L "$part" ]; then
      case $(stat -c %u "$part") in
        0 | "$user_id") ;;
        *) fail "$part belongs to $(stat -c %U "$part"): change its owner, or the parameter file_owner" ;;
      esac
    fi
    part=${part%/*}
  done
}
user_id=$(id -u)
check_path
if [ -L "$file" ]; then
  file=$(readlink -f "$file") || fail "the file is a broken symbolic link"
  check_path
fi
if [ -e "$file" ]; then
  [ -f "$file" ] || fail "$file is not a regular file"
  [ "$(stat -c %u "$file")" = "$user_id" ] || fail "$file belongs to root: change its owner, or set the parameter file_owner"
fi
directory=$(dirname "$file")

if [ "$action" = read ]; then
  [ -d "$directory" ] || directory=$(dirname "$directory")
  [ -w "$directory" ] || fail "$directory is missing or not writable"
  # Without this permission, the file would seem to be absent.
  [ -x "$directory" ] || fail "$directory is not searchable: run chmod u+x on it"
  sum=$(checksum)
  printf 'revolve-output:%s\n' "$sum"
  [ ! -e "$file" ] || cat "$file"
  printf :revolve-end
  exit
fi

# sshd reads the file with the rights of the account.
[ "$(id -u "$account")" = "$user_id" ] || umask 022
mkdir -p "$directory"
new=$(mktemp "$file.XXXXXX")
trap 'rm -f "$new"' EXIT
trap 'exit 1' HUP PIPE TERM
cat >"$new"
[ "$(wc -c <"$new")" -eq "$size" ] || fail "the new content is incomplete"
if [ -e "$file" ]; then
  chmod "$(stat -c %a "$file")" "$new"
  # The owner can keep the group only as a member of it. Its own group must not gain access instead.
  chgrp "$(stat -c %g "$file")" "$new" 2>/dev/null || chmod g=o "$new"
else
  chmod +r "$new"
fi
sync "$new"
umask 077
exec 9>>"$file.lock"
timeout 2 flock 9 || exit 75
[ "$(checksum)" = "$expected" ] || exit 75
mv -f "$new" "$file"
sync "$directory"
printf revolve-output::revolve-end
