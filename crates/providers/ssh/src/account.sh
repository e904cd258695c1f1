# shellcheck shell=sh
# Inspects a local account or changes its password, as root. The action, the account and the password arrive as lines on
# standard input. The arguments are the fields of SSH_CONNECTION.
set -euf
export LC_ALL=C PATH="$PATH:/usr/sbin:/sbin"
fail() { printf '%s\n' "$1" >&2; exit 1; }
finish() { printf :revolve-end; exit; }
entry() { awk -F: -v name="$account" '$1 == name' "$1"; }
setting() { printf '%s\n' "$sshd" | sed -n "s/^$1 //p"; }
unreadable() { printf 'unreadable %s failed: %.200s\n' "$1" "$(printf %s "$2" | tr -c '[:print:]' ' ')"; }
matches() {
  for pattern in $1; do
    # shellcheck disable=SC2254
    for name in $2; do case $name in $pattern) return 0 ;; esac; done
  done
  return 1
}
check_lists() {
  allowed=$(setting "allow$1" | sed 's/@[^@]*$//')
  if matches "$(setting "deny$1")" "$2" || ! matches "${allowed:-*}" "$2"; then
    fail "sshd does not let the account log in: change AllowUsers, AllowGroups, DenyUsers or DenyGroups"
  fi
}

read -r action
IFS= read -r account
IFS= read -r password
printf revolve-output:
if [ -z "$(entry /etc/shadow)" ]; then
  ! id "$account" >/dev/null 2>&1 || fail "the account is not in /etc/shadow: rotate it at its directory, with an ldap target"
  case $action in disable | status) finish ;; esac
  fail "the account does not exist: create it with useradd"
fi
hash=$(entry /etc/shadow | cut -d: -f2)

case $action:$hash in
  # Unlike an exclamation mark, an asterisk does not make sshd refuse the keys of the account.
  disable:\!*) printf '%s:!\n' "$account" | chpasswd -e; finish ;;
  disable:\* | status:[*!]*) finish ;;
  disable:*) printf '%s:*\n' "$account" | chpasswd -e; finish ;;
  status:*) echo enabled yes; finish ;;
  check:\!*\$* | set:\!*\$*) fail "the password is locked, and a new one would unlock it: run usermod -U $account" ;;
  set:*)
    # With -c, chpasswd does not use PAM, whose password history would refuse a repeated install and a rollback.
    printf '%s:%s\n' "$account" "$password" | chpasswd -c SHA512
    # Tests of the previous password may have locked the account.
    faillock --user "$account" --reset >/dev/null 2>&1 || true
    finish ;;
esac

IFS=: read -r _ _ user_id group_id _ _ shell <<END
$(entry /etc/passwd)
END
IFS=: read -r changed _ max_days _ _ expires _ <<END
$(entry /etc/shadow | cut -d: -f3-)
END
# id also fails for a group without a name, but then prints its number.
groups=$(id -Gn "$account" 2>/dev/null) || [ -n "$groups" ] || unreadable 'id -Gn' 'it listed no groups'
sshd=$(sshd -T -C "user=$account,host=${1-},addr=${1-},laddr=${3-},lport=${4-}" 2>&1) ||
  { unreadable 'sshd -T' "$sshd"; sshd=; }

if [ "$action" = check ]; then
  [ -w /etc ] || fail "/etc is read-only: mount it for writing"
  today=$(($(date +%s) / 86400))
  [ "${expires:--1}" -lt 0 ] || [ "$expires" -gt "$today" ] || fail "the account has expired: run chage -E -1 $account"
  # In these cases sshd offers a login with a password, and then refuses every password.
  check_lists users "$account"
  check_lists groups "$groups"
  case $user_id:$(setting permitrootlogin) in
    0:[!y]*) fail "sshd refuses every password of root: set PermitRootLogin yes" ;;
  esac
  [ "$(setting passwordauthentication) $(setting usepam)" != "no no" ] ||
    fail "sshd offers no password login: set PasswordAuthentication yes for the account"
  if [ -n "$changed" ] && [ "${max_days:--1}" -ge 0 ]; then
    echo "max_days $max_days"
    [ $((changed + max_days)) -ge "$today" ] || changed=0
  fi
  [ "$changed" != 0 ] || echo expired yes
fi

# A group that has the name of the account and no other member grants nothing that another account could share.
members=$(getent group "$account" | cut -d: -f4; awk -F: -v id="$group_id" '$4 == id { print $1 }' /etc/passwd)
for group in $groups; do
  if [ "$group" != "$account" ] || printf '%s\n' "$members" | grep -qvxF -e "$account" -e ''; then
    printf 'groups %s\n' "$group"
  fi
done
[ "$user_id" != 0 ] || echo superuser yes
printf 'shell %s\n' "$(readlink -f "${shell:-/bin/sh}")"
if command -v sudo >/dev/null; then
  # Some versions of sudo also exit with 1 for an account that has no rules.
  rules=$(sudo -n -l -U "$account" 2>&1) ||
    case $rules in *"User $account is not allowed to run sudo"*) ;; *) unreadable 'sudo -l' "$rules" ;; esac
  printf '%s\n' "$rules" | sed -n 's/^ *(/sudo (/p'
fi
printf '%s\n' "$sshd" | sed -En 's/^(forcecommand|chrootdirectory|permit(tty|open|listen|tunnel)|[a-z1]*forwarding) /sshd &/p'
finish
