# shellcheck shell=sh
# Gives a test host an /etc of its own, in which chpasswd can replace files, and the second account `deploy_b`.
# Three failed logins lock an account, and PAM refuses a password that was used before.
mkdir -p etc/pam.d etc/security etc/ssh home/deploy_b
cp -a /etc/alternatives /etc/ld.so.cache /etc/login.defs passwd group shadow etc
echo deploy_b:x:61003:61003::/home/deploy_b:/bin/bash >>etc/passwd
echo 'deploy_b:!:::::::' >>etc/shadow
printf 'deploy_b:x:61003:\nrelease:x:61004:deploy,deploy_b\n' >>etc/group
printf '%s: files\n' passwd group shadow hosts >etc/nsswitch.conf
echo "127.0.0.1 localhost $(uname -n)" >etc/hosts
echo 'revolve ALL=(root) NOPASSWD: /bin/sh' >etc/sudoers
cat >etc/pam.d/other <<END
auth required pam_faillock.so preauth silent nodelay
auth sufficient pam_unix.so nodelay
auth requisite pam_faillock.so authfail nodelay
auth required pam_deny.so
account required pam_faillock.so
account required pam_unix.so
password requisite pam_pwhistory.so enforce_for_root
password required pam_unix.so use_authtok
session required pam_permit.so
END
{ grep -v Authentication config; echo UsePAM yes; } >etc/ssh/sshd_config
ln -sf etc/ssh/sshd_config config
cp ../colleague.pub home/keys/deploy
# shellcheck disable=SC2016
printf '#!/bin/sh\nprintf "%%s\\n" "$PASSWORD"\n' >../askpass
chmod +x ../askpass
