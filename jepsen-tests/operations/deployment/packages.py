#!/usr/bin/env python3
"""Packages a binary, and installs the packages on three throw-away machines that cannot see the checkout.

Each machine has a copy-on-write view of this machine's /usr, /etc and /var. systemd does not run: the test executes
the units' command lines as their user, with everything read-only except the paths that the units open.
"""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import sandbox
from sandbox import (
    CHECKOUT,
    DEPLOY,
    WORK,
    attempt,
    check,
    rejected,
    run,
    step,
    wait_for,
)

SMALL_SEGMENTS = {"LEDGERMQ_BROKER__STORAGE__SEGMENT_SIZE_BYTES": str(sandbox.SEGMENT_BYTES)}
SYSTEM = ["usr", "etc", "var", "bin", "sbin", "lib", "lib64"]
NOBODY = "65534:65534"
DPKG = ["dpkg", "--no-triggers", "--force-unsafe-io"]


class Host(sandbox.Machine):
    def __init__(self, number: int, packages: Path) -> None:
        super().__init__(number)
        self.prefix = "/usr"
        for name in SYSTEM:
            self.copy_on_write(Path("/", name))
        if (self.root / CHECKOUT.relative_to("/")).exists():
            run("mount", "-n", "-t", "tmpfs", "hidden", self.root / CHECKOUT.relative_to("/"))
        sandbox.bind(packages, self.root / "packages")
        # Container images tell dpkg to omit documentation.
        for exclusions in self.root.glob("etc/dpkg/dpkg.cfg.d/*"):
            exclusions.unlink()
        # Records what the installation asks of systemd.
        (self.root / "run/systemd/system").mkdir(parents=True)
        self.sh("rm -f /usr/sbin/policy-rc.d /usr/bin/systemctl /bin/systemctl")
        (self.root / "usr/bin/systemctl").write_text('#!/bin/sh\necho "$*" >>/run/systemctl\n')
        (self.root / "usr/bin/systemctl").chmod(0o755)

    def copy_on_write(self, source: Path) -> None:
        target = self.root / source.name
        if source.is_symlink():
            target.symlink_to(source.readlink())
        elif source.exists():
            upper, work = (WORK / "layers" / self.name / source.name / part for part in ["upper", "work"])
            for directory in [upper, work, target]:
                directory.mkdir(parents=True)
            layers = f"lowerdir={source},upperdir={upper},workdir={work}"
            run("mount", "-n", "-t", "overlay", "-o", layers, "overlay", target)

    def shell(self, script: str, user: str = "0:0") -> list[object]:
        return self.command(["env", "-i", f"PATH={sandbox.SYSTEM_PATH}", "sh", "-ec", script], user)

    def sh(self, script: str, user: str = "0:0") -> str:
        return run(*self.shell(script, user))

    def dpkg(self, arguments: str) -> list[str]:
        """Returns the calls of systemctl."""
        self.sh(f": >/run/systemctl; {shlex.join(DPKG)} {arguments}")
        return (self.root / "run/systemctl").read_text().splitlines()

    def start_unit(self, process: str, env: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
        units = "/lib" if self.prefix == "/usr" else f"{self.prefix}/lib"
        lines = self.sh(f"cat {units}/systemd/system/ledgermq-{process}.service").splitlines()
        unit = dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
        user, state = f"{unit['User']}:{unit['Group']}", f"/var/lib/{unit['StateDirectory']}"
        self.sh(f"install -d -o {unit['User']} -g {unit['Group']} -m {unit['StateDirectoryMode']} {state}")
        # ProtectSystem=strict.
        writable = [f"{self.root}{path}" for path in [state, *unit.get("ReadWritePaths", "").split()]]
        mounts = [f"mount -n --bind {path} {path}" for path in writable]
        mounts += [f"mount -n -o remount,bind,ro {self.root / name}" for name in ["usr", "etc", "var"]]
        confined = ["unshare", "--mount", "sh", "-ec", "; ".join([*mounts, 'exec "$@"']), "sh"]
        variables = "".join(f"export {name}={value}; " for name, value in (env or {}).items())
        if "Environment" in unit:
            variables += f"export {unit['Environment']}; "
        script = f"{variables}umask {unit['UMask']}; {unit['ExecStartPre']}; exec {unit['ExecStart']}"
        return sandbox.start(f"{self.name}-{process}", *confined, *self.shell(script, user))

    def wait_healthy(self, service: subprocess.Popen[bytes], options: str = "") -> None:
        def is_healthy() -> bool:
            check(service.poll() is None, f"a service on {self.name} exited with {service.returncode}")
            return attempt(*self.shell(f"ledgermq health {options}"))[0] == 0

        wait_for(f"a service on {self.name}", is_healthy)

    def init_cluster(self) -> None:
        wait_for("the request for init", lambda: "ledgermq init" in self.sh("ledgermq health 2>&1 || true"))
        self.sh("ledgermq init --config /etc/ledgermq/broker.toml", "ledgermq:ledgermq")


def stop(*services: subprocess.Popen[bytes]) -> None:
    for service in services:
        service.terminate()
    for service in services:
        check(service.wait(sandbox.WITHIN_S) == 0, f"a service exited with {service.returncode}")


def check_single_node_grows(host: Host) -> None:
    broker = host.start_unit("broker", SMALL_SEGMENTS)
    host.init_cluster()
    host.wait_healthy(broker)
    open_console = "from urllib.request import urlopen; urlopen('http://127.0.0.1:8080/')"
    run(*host.network(), sys.executable, "-c", open_console)
    second = ["--node.id=2", "--storage.data_dir=/tmp/second", '--groups=[{id=1,name="group-1",members=[1,2]}]']
    second += ["--listen.client=127.0.0.2:8081", "--listen.peer=127.0.0.2:8082", "--listen.http=127.0.0.2:8083"]
    nodes = (f'{{id={id},peer="127.0.0.{id}:8082",client="127.0.0.{id}:8081"}}' for id in [1, 2])
    command = host.command(["ledgermq", "broker", *second, f"--nodes=[{','.join(nodes)}]"])
    newcomer = sandbox.start("second", *command, env={**SMALL_SEGMENTS, "PATH": sandbox.SYSTEM_PATH})
    host.wait_healthy(newcomer, "--live --endpoint 127.0.0.2:8083")
    host.sh("ledgermq admin cluster add-node 2 --peer 127.0.0.2:8082 --timeout 60s")
    stop(broker, newcomer)
    # The service user wrote that file, but cannot change the configuration.
    host.sh("rm /etc/ledgermq/broker.toml.rosters", "ledgermq:ledgermq")
    for change in ["rm -f", "echo >>"]:
        rejected(*host.shell(f"{change} /etc/ledgermq/broker.toml", "ledgermq:ledgermq"), because="broker.toml")
    host.sh("rm -r /var/lib/ledgermq/data")


def next_version(deb: Path) -> Path:
    """The same package with a higher version and a changed broker.toml."""
    tree, result = WORK / "next", deb.with_name("next.deb")
    run("dpkg-deb", "--raw-extract", deb, tree)
    run("sed", "-i", "s/^Version: .*/&.1/", tree / "DEBIAN/control")
    run("sed", "-i", "1i # Changed by the next version.", tree / "etc/ledgermq/broker.toml")
    run("dpkg-deb", "-Znone", "--build", tree, result)
    return result


def test(binary: Path, *, long: bool) -> None:
    if Path("/etc/ledgermq").exists():
        sandbox.skip("LedgerMQ is installed on this machine")
    step("package")
    if not long:
        # Half of a debug binary is its symbol table, which would be compressed and unpacked several times.
        run("strip", "-o", WORK / "ledgermq", binary)
        binary = WORK / "ledgermq"
    out = WORK / "packages"
    made = run(DEPLOY / "package.sh", env={"BINARY": str(binary), "OUT": str(out), "COMPRESSION": "1"})
    deb, tarball, _ = map(Path, made.splitlines())
    if long:
        step("lintian")
        print(run("lintian", "--allow-root", "--fail-on", "error,warning", "--tag-display-limit", "0", deb), end="")

    step("install the .deb on two machines and the tarball on a third")
    hosts = first, second, third = [Host(number, out) for number in [1, 2, 3]]
    check(first.sh("cd /packages; sha256sum --check SHA256SUMS").count(": OK") == 2, "two checksums")
    for host in [first, second]:
        calls = host.dpkg(f"--install /packages/{deb.name}")
        check(calls == ["--system daemon-reload"], f"the installation starts nothing: {calls}")
    third.prefix = "/usr/local"
    third.sh(f"cd /tmp; tar -xf /packages/{tarball.name}; ledgermq-*/install.sh")
    for host in [first, third]:
        host.sh(f"test ! -e {CHECKOUT}/Cargo.toml; cd {host.prefix}/share; test -s man/man1/ledgermq-broker.1.gz")
        host.sh(f"cd {host.prefix}/share; test -s bash-completion/*/ledgermq; grep -q ^tokio- doc/ledgermq/THIRD-PARTY")
    if (first.root / "usr/bin/systemd-analyze").exists():
        complaints = first.sh("systemd-analyze verify --man=no /lib/systemd/system/ledgermq-*.service 2>&1")
        check("ledgermq" not in complaints, complaints)

    step("demo; the shipped configurations of a nameserver, and of a single broker that gains a second node")
    size = "" if long else "--messages 200 --kills 1 --interval-ms 1"
    with ThreadPoolExecutor() as pool:
        demo = pool.submit(second.sh, f"ledgermq demo --json {size}", NOBODY)
        nameserver = third.start_unit("nameserver")
        check_single_node_grows(first)
        third.wait_healthy(nameserver, "--live --endpoint 127.0.0.1:9877")
        stop(nameserver)
        report = json.loads(demo.result())
    check(report["lost"] == 0 and report["consumed"] >= 200 and report["leader_kills"] >= 1, report)

    step("a cluster of three")
    for id, host in enumerate(hosts, 1):
        host.sh(f"cp {host.prefix}/share/doc/ledgermq/broker.cluster.toml /etc/ledgermq/broker.toml")
        host.sh(f"sed -i '0,/^id = 1/s//id = {id}/' /etc/ledgermq/broker.toml")
    brokers = [host.start_unit("broker", SMALL_SEGMENTS) for host in hosts]
    first.init_cluster()
    for host, broker in zip(hosts, brokers):
        host.wait_healthy(broker)
    first.sh("ledgermq admin topic create orders --timeout 60s")
    second.sh("ledgermq send --topic orders --body hello --timeout 60s")

    step("upgrade with edited configurations")
    configurations = [host.sh("cat /etc/ledgermq/broker.toml") for host in hosts]
    calls = first.dpkg(f"--force-confold --install /packages/{next_version(deb).name}")
    check(calls == ["--system daemon-reload"], f"the upgrade restarts nothing: {calls}")
    third.sh("/tmp/ledgermq-*/install.sh")
    check([host.sh("cat /etc/ledgermq/broker.toml") for host in hosts] == configurations, "the edits are kept")
    stop(brokers[0])
    brokers[0] = first.start_unit("broker", SMALL_SEGMENTS)
    first.wait_healthy(brokers[0])
    received = first.sh("ledgermq receive --topic orders --group billing --timeout 60s --wait 60s")
    check(received == "hello\n", received)
    stop(*brokers)

    step("remove and purge")
    list_data = "find /var/lib/ledgermq -printf '%p %s %u\\n' | sort"
    data = first.sh(list_data)
    calls = first.dpkg("--remove ledgermq")
    check(any("stop ledgermq-broker.service" in call for call in calls), f"the removal stops the broker: {calls}")
    first.sh("test ! -e /usr/bin/ledgermq; test -e /etc/ledgermq/broker.toml")
    first.dpkg("--purge ledgermq")
    first.sh("test ! -e /etc/ledgermq/broker.toml")
    check("groups/1" in data and first.sh(list_data) == data, "the data and its owner are kept")


if __name__ == "__main__":
    parser = sandbox.arguments(__doc__)
    parser.add_argument("--long", action="store_true", help="also run lintian, and the whole demo with its kills")
    options = parser.parse_args()
    sandbox.require("dpkg-deb", "dpkg-shlibdeps", "useradd", "cargo", *["lintian"] * options.long)
    sandbox.main(lambda: test(options.binary, long=options.long))
