"""The archive, the .deb and the .rpm, which hold the same files."""

import gzip
import re
import shutil
from pathlib import Path

from release import DEPLOY, ROOT, SUMMARY, PackError, Release, run, write

BOOKWORM_GLIBC = (2, 36)
LIBRARIES = {"libc.so.6", "libm.so.6", "libgcc_s.so.1"}
COMPLETIONS = {
    "bash": "bash-completion/completions/revolve",
    "fish": "fish/vendor_completions.d/revolve.fish",
    "zsh": "zsh/site-functions/_revolve",
}


def lay_out(release: Release, deploy: Path) -> Path:
    """Return a folder with what belongs under /usr."""
    files = release.work / _folder_name(release)
    write(files / "bin/revolve", release.program.read_bytes(), 0o755)
    for unit in [*deploy.glob("systemd/*.service"), *deploy.glob("systemd/*.timer")]:
        write(files / "lib/systemd/system" / unit.name, unit.read_text())
    write(files / "lib/sysusers.d/revolve.conf", (deploy / "systemd/revolve.sysusers").read_text())
    for file in [deploy / "prometheus/rules.yaml", *deploy.glob("grafana/*.json")]:
        write(files / "share/revolve" / file.relative_to(deploy), file.read_text())
    write(files / "share/doc/revolve/copyright", (ROOT / "LICENSE").read_text())
    for shell, place in COMPLETIONS.items():
        write(files / "share" / place, run(release.program, "completion", shell))
    pages = release.work / "man"
    pages.mkdir()
    run(release.program, "man", pages)
    for page in pages.iterdir():
        write(files / f"share/man/man1/{page.name}.gz", gzip.compress(page.read_bytes(), mtime=0))
    return files


def lay_out_like(release: Release, native: Path) -> Path:
    """Return a copy of the files in `native` with the program of another architecture, which cannot run here."""
    files = shutil.copytree(native, release.work / _folder_name(release))
    write(files / "bin/revolve", release.program.read_bytes(), 0o755)
    return files


def tar(release: Release, files: Path) -> None:
    """Make the archive."""
    release.archive(files)


def deb(release: Release, files: Path) -> None:
    """Make the package for Debian and Ubuntu."""
    root = release.work / "deb"
    shutil.copytree(files, root / "usr")
    (root / "usr/share/zsh/site-functions").rename(root / "usr/share/zsh/vendor-completions")
    (root / "etc/revolve").mkdir(mode=0o700, parents=True)
    fields = {
        "Package": "revolve",
        "Version": f"{release.version}-{release.revision}",
        "Architecture": release.architecture.debian,
        "Maintainer": release.addresses.maintainer,
        "Installed-Size": run("du", "-sk", "--apparent-size", root).split()[0],
        "Depends": f"libc6 (>= {_glibc(release)}), libgcc-s1, ca-certificates, systemd | systemd-sysusers",
        "Section": "admin",
        "Priority": "optional",
        "Homepage": release.addresses.repository,
        "Description": f"{SUMMARY}\n The node, the agent and the command line of Revolve.",
    }
    write(root / "DEBIAN/control", "".join(f"{name}: {value}\n" for name, value in fields.items() if value))
    for name in ("postinst", "prerm", "postrm"):
        write(root / "DEBIAN" / name, (DEPLOY / "package/debian" / name).read_text(), 0o755)
    compression = ["-Zzstd", "-z1"] if release.quick else ["-Zxz"]
    package = release.out / f"revolve_{release.version}_{release.architecture.debian}.deb"
    run("dpkg-deb", "--root-owner-group", *compression, "--build", root, package)


def rpm(release: Release, files: Path) -> None:
    """Make the package for Fedora and its relatives."""
    macros = {
        "_topdir": release.work / "rpm",
        "_dbpath": release.work / "rpm/db",
        "_rpmdir": release.out,
        "_rpmfilename": f"revolve-{release.version}.x86_64.rpm",
        "_binary_payload": "w1.zstdio" if release.quick else "w6.xzdio",
        "_buildhost": "localhost",
        "revolve_version": release.version,
        "revolve_revision": release.revision,
        "revolve_summary": SUMMARY,
        "revolve_url": release.addresses.repository,
        "revolve_maintainer": release.addresses.maintainer,
        "revolve_glibc": _glibc(release),
        "revolve_files": files,
    }
    defined = [f"--define={name} {value}" for name, value in macros.items() if value]
    run("rpmbuild", "-bb", *defined, DEPLOY / "package/revolve.spec")


def _folder_name(release: Release) -> str:
    return f"revolve-{release.version}-{release.architecture.gnu}-linux"


def _glibc(release: Release) -> str:
    """Return the oldest glibc that runs the program, and refuse a program that Debian 12 does not run."""
    architecture = release.architecture
    headers = run(architecture.tool("objdump"), "--private-headers", release.program)
    if architecture.elf not in headers:
        raise PackError(f"the program is not for {architecture.debian}")
    if others := set(re.findall(r"NEEDED\s+(\S+)", headers)) - LIBRARIES - {architecture.loader}:
        raise PackError(f"the program needs libraries that the packages do not name: {sorted(others)}")
    major, minor = max((int(major), int(minor)) for major, minor in re.findall(r"GLIBC_(\d+)\.(\d+)", headers))
    if (major, minor) > BOOKWORM_GLIBC:
        raise PackError(f"the program needs glibc {major}.{minor}: build it on Debian 12")
    return f"{major}.{minor}"
