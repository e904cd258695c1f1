"""The pages for operators, typed at machines with Debian 12, systemd and the .deb."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from release import PackError, run, write
from surroundings import blocks, eventually, packed

NODES = ["node-1", "node-2", "node-3"]
INSTALL, FORM = blocks("first-cluster", "sh")
BACKUP, LEDGER = (block for block in blocks("deploy", "sh") if block.startswith("revolve certificate issue"))
COMMANDS = [line for line in (INSTALL + FORM).replace("\\\n", "").splitlines() if line]
[ACCESS] = [command for command in COMMANDS if command.startswith("export ")]

# What an operator has beforehand: SSH between the machines, and a Redis with a certificate that they trust.
KEYS = """
ssh-keygen -q -t ed25519 -N '' -f /shared/id_ed25519
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc'
$new -subj /CN=authority -keyout /shared/ca.key -out /shared/ca.pem
$new -subj /CN=cache -CA /shared/ca.pem -CAkey /shared/ca.key -keyout /shared/cache.key -out /shared/cache.pem \
  -addext basicConstraints=CA:false -addext subjectAltName=DNS:cache.example
(umask 077; openssl rand -hex 16 > revolve.password)
cp /shared/cache.yaml .
cat > redis.conf <<END
port 0
tls-port 6379
tls-cert-file /shared/cache.pem
tls-key-file /shared/cache.key
tls-auth-clients no
aclfile /root/users.acl
END
cat > /root/users.acl <<END
user default off
user revolve on >$(cat revolve.password) +@all
user orders off ~orders:* +@read +@write
END
systemd-run --service-type=notify redis-server /root/redis.conf --supervised systemd --protected-mode no
"""
TRUST = """
install -D -m 0600 /shared/id_ed25519 .ssh/id_ed25519
cp /shared/id_ed25519.pub .ssh/authorized_keys
echo "*.example $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > .ssh/known_hosts
cat /shared/ca.pem >> /etc/ssl/certs/ca-certificates.crt
systemctl start ssh systemd-user-sessions
"""

pytestmark = pytest.mark.usefixtures("podman", "cluster", "journal")


def test_twelve_commands_lead_to_three_nodes_and_a_rotation() -> None:
    assert len(COMMANDS) <= 12
    eventually(lambda: admin('test "$(revolve cluster members | grep -cE "^node-.*(voter|leader)")" = 3'))
    login = """
        source <(revolve secret get orders-cache)
        REDISCLI_AUTH=$password redis-cli --tls --cacert /shared/ca.pem -h "$host" --user "$username" set orders:1 paid
    """
    assert eventually(lambda: admin(login)) == "OK\n"


def test_a_reload_reads_the_changed_file_and_a_mistake_in_it_ends_nothing() -> None:
    before = main_process("node-2")
    at("node-2", "cp /etc/revolve/node.toml good.toml; echo '[mistaken]' >> /etc/revolve/node.toml")
    at("node-2", "systemctl reload revolve")
    eventually(lambda: at("node-2", "systemctl show --property=StatusText revolve | grep mistaken"))
    at("node-2", "cp good.toml /etc/revolve/node.toml; systemctl reload revolve")
    eventually(lambda: at("node-2", "systemctl show --property=StatusText revolve | grep reloaded"))
    eventually(lambda: at("node-2", "revolve health --ready --config /etc/revolve/node.toml"))
    assert main_process("node-2") == before


def test_backups_are_saved_pruned_and_opened() -> None:
    admin(BACKUP)
    first = at("node-1", "ls /var/lib/revolve-backup").split()
    at("node-1", "echo KEEP=1 >> /etc/revolve/backup/environment")
    kept = at("node-1", "systemctl start revolve-backup revolve-backup-check; ls /var/lib/revolve-backup").split()
    assert len(kept) == 1
    assert kept != first
    at("node-1", "truncate --size=-1 /var/lib/revolve-backup/*")
    with pytest.raises(PackError, match="exited with error code"):
        at("node-1", "systemctl start revolve-backup-check")


def test_the_ledger_is_followed() -> None:
    admin(LEDGER)
    admin("revolve token issue gone --role auditor --out gone.token; revolve token revoke gone --reason left --yes")
    ledger = "/var/lib/revolve-ledger/revolve.ledger"
    eventually(lambda: admin(f"grep -q gone {ledger}; revolve ledger verify {ledger}"))


def test_the_watchdog_is_fed_and_replaces_a_node_that_hangs() -> None:
    hasten = """
        mkdir /run/systemd/system/revolve.service.d
        printf '[Service]\\nWatchdogSec=6\\nWatchdogSignal=KILL\\n' > /run/systemd/system/revolve.service.d/soon.conf
        systemctl daemon-reload
        systemctl restart revolve
    """
    at("node-3", hasten)
    before = main_process("node-3")
    fed = "systemctl show --value --property=WatchdogTimestampMonotonic revolve"
    first = at("node-3", fed).strip()
    eventually(lambda: at("node-3", f"test $({fed}) -gt {first}"))
    assert main_process("node-3") == before
    at("node-3", f"kill -STOP {before}")
    eventually(lambda: at("node-3", f"test ! -e /proc/{before}; systemctl is-active revolve"))


def test_an_upgrade_restarts_nothing_and_a_purge_keeps_key_and_data() -> None:
    before = main_process("node-2")
    at("node-2", "dpkg --install revolve_*.deb")
    assert main_process("node-2") == before
    at("node-2", f"dpkg --purge revolve; test ! -e /proc/{before}")
    at("node-2", f"{INSTALL}systemctl enable --now revolve")
    eventually(lambda: admin("revolve cluster status --addr https://node-2.example:7800"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> None:
    shared = tmp_path_factory.mktemp("shared")
    write(shared / "cache.yaml", blocks("first-cluster", "yaml")[0])
    run("podman", "network", "create", "--internal", "--disable-dns", "--subnet=192.0.2.0/24", "machines")
    for node in NODES:
        boot(node, shared)
    at("node-1", KEYS)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: at(node, TRUST + INSTALL), NODES))
    try:
        first, *rest = FORM.split("\n\n")
        at("node-1", first)
        for paragraph in rest:
            # A person takes longer to type the next one than the cluster takes to settle.
            eventually(lambda: admin("revolve cluster status"))
            admin(paragraph)
    finally:
        print_journals()


@pytest.fixture
def journal(request: pytest.FixtureRequest) -> Iterator[None]:
    failed = request.session.testsfailed
    yield
    if request.session.testsfailed > failed:
        print_journals()


def boot(node: str, shared: Path) -> None:
    addresses = {name: f"192.0.2.1{name[-1]}" for name in NODES} | {"cache": "192.0.2.11"}
    package = packed("*.deb")
    options = [
        f"--name={node}",
        f"--hostname={node}",
        f"--network=machines:ip={addresses[node]}",
        *(f"--add-host={name}.example:{address}" for name, address in addresses.items()),
        f"--volume={shared}:/shared",
        f"--volume={package}:/root/{package.name}:ro",
        # systemd needs them to build the sandbox of a unit.
        "--cap-add=SYS_ADMIN,SYS_PTRACE",
        "--systemd=always",
    ]
    files = Path(os.environ["REVOLVE_TEST_MACHINE"]).resolve()
    run("podman", "run", "--detach", *options, "--rootfs", f"{files}:O", "/lib/systemd/systemd", "--unit=basic.target")
    eventually(lambda: at(node, "systemctl is-active basic.target"))
    # systemd does this itself on a real machine; without it units get no credentials.
    at(node, "mount --make-rshared /")


def print_journals() -> None:
    for node in NODES:
        print(at(node, "journalctl --lines=30 --unit='revolve*' --unit=ssh"))


def main_process(node: str) -> int:
    process = int(at(node, "systemctl show --value --property=MainPID revolve"))
    assert process != 0
    return process


def admin(script: str) -> str:
    return at("node-1", f"{ACCESS}\n{script}")


def at(node: str, script: str) -> str:
    return run("podman", "exec", "--workdir=/root", node, "bash", "-euo", "pipefail", "-c", script, timeout_s=360)
