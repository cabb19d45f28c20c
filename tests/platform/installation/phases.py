"""The phases of the scenario. After the first four, each begins with a healthy platform, and each but the last ends with one."""

import json
import os
import re
import shlex
import shutil
import time
from pathlib import Path

import bundles
import disks
import gaps
import payments
import runbooks
import servers
from commands import ROOT, operate, query, run, wait_for
from payments import UNITS, Payments
from servers import ADDRESSES, CHENGDU, CONTROL_HOSTS, DATA, HOSTS, on, on_each

FIRST, SURVIVOR = "chengdu-1a", "guiyang-1a"
CERTIFICATE_LIFETIME_S = 60
BOOT_TIME = "cut -d ' ' -f 22 /proc/1/stat"
REPOSITORY = "---\nkind: BackupRepository\nmetadata: { name: default }\nspec: { path: /srv/repository }\n"
# A zone that purges a deleted application at once.
SCRATCH = """{ kind: Zone, metadata: { name: dev-test }, spec: { approval: false, retention_hours: 0 } }
---
{ kind: Tenant, metadata: { name: emei }, spec: { quota: { cpu: 4, memory_mib: 4096, storage_gib: 20 } } }
---
{ kind: Project, metadata: { name: loans, scope: emei }, spec: {} }
---
{ kind: Environment, metadata: { name: dev, scope: emei/loans }, spec: { zone: dev-test } }
"""
SITE = """name: site
owner: web
command: exec /usr/bin/busybox httpd -f -vv -p $PORT
probe: /index.html
singleton: false
hostnames: [site.localhost]
routes: [{ prefix: / }]
cpu_millis: 200
memory_mib: 64
"""


def prepare():
    """Creates empty servers and their manifest, and checks that no damaged bundle changes a server.

    Both units are at home in Chengdu, and unit-2 waits for Guiyang at every commit.
    """
    servers.create()
    payments.JOURNAL.unlink(missing_ok=True)

    # Each version's example has only the fields that this version knows.
    [package] = Path("old").glob("packages/dujiang_*.deb")
    manifest = run("sh", "-c", 'dpkg-deb --fsys-tarfile "$0" | tar --extract --to-stdout ./usr/share/doc/dujiang/hosts.yaml', package)
    for old, new in [
        ("allow_non_loopback: true", f"allow_non_loopback: true\n  production: false\n  timing: patient\n  certificates: {{ lifetime_s: {CERTIFICATE_LIFETIME_S} }}"),
        ("name: province }", 'name: province, labels: { dujiang/not-production: "true" } }'),
        ("home: guiyang-1", "home: chengdu-2"),
        ("# failure_domain: region", "failure_domain: region"),
    ]:
        assert manifest.count(old) == 1, old
        manifest = manifest.replace(old, new)

    # The scenario rehearses the recovery of a platform without a witness.
    manifest, witnesses = re.subn(r"kind: Host\n.*\n.*witness: true }\n---\n", "", manifest)
    if witnesses:
        manifest = manifest.replace("10.2.0.11 }", "10.2.0.11, control: true }")
        manifest = manifest.replace("  production: false", "  production: false\n  control: { without_witness: true }")

    # The scenario has no OIDC provider, so the platform issues the tokens.
    manifest = re.sub(r"^  auth: .*\n", "", manifest, flags=re.MULTILINE)
    Path("hosts.yaml").write_text(manifest if "kind: BackupRepository" in manifest else manifest + REPOSITORY)

    bundles.check_refusals("old", "install", "-f", "hosts.yaml")
    on_each(HOSTS, "test ! -e /var/cache/dujiang")


def packages():
    """Runs only the first half of the installation, as if the installation were interrupted."""
    assert bundles.setup("old", "install", "-f", "hosts.yaml", ansible=["--tags", "packages"]) > 0
    on_each(HOSTS, f"dujiang --version; test ! -e {DATA}/host.json")


def install():
    assert install_old_bundle() > 0


def install_old_bundle():
    return bundles.setup("old", "install", "-f", "hosts.yaml", "--encrypt", *disks.tang_pin())


def connect():
    """Repeats the installation, gives the laptop a certificate, and deploys an application."""
    assert install_old_bundle() == 0, "the second run has changed something"

    servers.download(FIRST, f"{DATA}/ca.pem")
    servers.download(FIRST, f"{DATA}/recovery-key")
    on(FIRST, f"rm {DATA}/recovery-key; dujiang operator create li --out li.pem")
    servers.download(FIRST, "/root/li.pem")

    wait_healthy()
    deploy_site("first")
    # The laptop's command may be newer than the platform, and would then miss parts of the status.
    wait_for("a diagnosis without failures", lambda: on(FIRST, "dujiang doctor"))


def push():
    """Replaces the binaries of both versions, and restarts all hosts."""
    servers.power_on_all()
    on_each(HOSTS, "systemctl stop dujiang; rm -rf /usr/lib/dujiang/versions")
    for bundle in ["old", "new"]:
        [package] = Path(bundle).glob("packages/dujiang_*.deb")
        for host in HOSTS:
            servers.upload(package, host)
            on(host, f"dpkg --install {package.name}; rm {package.name}")
    on_each(HOSTS, "systemctl start dujiang")
    wait_healthy()


def outages():
    """Loses the host of a primary, and then a data center."""
    with Payments() as load:
        for unit, is_whole_dc in [("unit-1", False), ("unit-2", True)]:
            status = query("get", "unit", unit)["status"]
            home = status["home"]
            victims = [f"{home}a", f"{home}b"] if is_whole_dc else [status["placement"][home]["host"]]

            servers.power_off(victims)
            load.wait()
            if not is_whole_dc:
                findings = wait_for("the findings", lambda: [found for found in query("doctor", check=False) if found.get("host") == victims[0]])
                assert all(finding["outcome"] != "passed" for finding in findings), findings

            servers.power_on(victims)
            wait_healthy()
            operate("dujiang platform failback")

    operate(f"dujiang verify bank --journal {payments.JOURNAL}")
    operate(f"dujiang drill dc-loss chengdu-1 --rate {payments.RATE} --keys 20")
    operate("dujiang platform failback")
    wait_healthy()


def rollback():
    """Upgrades to the new bundle, and returns to the old version."""
    change_version([("upgrade", "new"), ("rollback", "old")])


def upgrade():
    """Upgrades to the new bundle, and finalizes the upgrade, which converts the control store."""
    change_version([("upgrade", "new"), ("finalize", "new")])

    assert query("status")["version"]["format"] == json.loads(on(FIRST, "dujiang version -o json"))["formats"]["end"]
    wait_for_doctor()


def change_version(steps):
    """Installs the new bundle while payments run. Each step is a subcommand of `dujiang platform`, and the bundle that then runs."""
    replicas = replica_inodes()
    store_format = query("status")["version"]["format"]

    with Payments() as load:
        before = running_versions()
        bundles.setup("new", "install", "-f", "hosts.yaml")
        assert running_versions() == before
        assert etcd_versions() == {"3.4"}, "the installation has upgraded an engine"

        # The bank's new instances need the new schema, and the old instances tolerate it.
        operate("rm -rf migrations; dujiang-bank migrations migrations")
        operate("dujiang db migrate --all --application bank --dir migrations")

        for command, bundle in steps:
            assert query("status")["version"]["format"] == store_format
            operate(f"dujiang platform {command} --yes --timeout 9m")
            wait_healthy()
            assert running_versions() == {bundles.version(bundle)}, running_versions()
            load.wait()

    # This client ignores DNS, so a request can meet a gateway that closes. It is then sent again, with the same key.
    assert not payments.abandoned(load.run), load.total
    assert replica_inodes() == replicas, "a replica was rebuilt"
    payments.verify()


def maintenance():
    """Each control host is drained, gets etcd 3.5, and reboots. Its disk unlocks without help."""
    replicas = replica_inodes()
    boots = on_each(CONTROL_HOSTS, BOOT_TIME)

    with Payments() as load:
        operate(f"dujiang host maintain {' '.join(CONTROL_HOSTS)} -- {shlex.join(bundles.command('new', 'patch'))}")
        load.wait()

    assert not payments.abandoned(load.run), load.total
    assert etcd_versions() == {"3.5"}
    assert all(boot != boots[host] for host, boot in on_each(CONTROL_HOSTS, BOOT_TIME).items()), "a host was not rebooted"
    assert replica_inodes() == replicas, "a replica was rebuilt"
    assert {host["phase"] for host in wait_healthy()["hosts"].values()} == {"active"}
    payments.verify()


def theft():
    """A control host's disk shows nothing. The host returns with the recovery key, and a purge destroys a replica's key."""
    marker = "marker7of7the7store"
    operate(f"dujiang config set site stolen={marker}")
    readable = [marker, "pg_catalog", "PRIVATE KEY"]
    victim = next(host for host in CONTROL_HOSTS if on(host, f"ls {DATA}/units"))
    for text in readable:
        wait_for(f"{text} on {victim}", lambda: on(victim, f"grep -rl '{text}' {DATA} | head -n 1"))

    servers.power_off([victim])
    assert disks.contains(victim, "key.recovery"), "the search does not find a name that is not encrypted"
    assert not [text for text in [*readable, "pgdata"] if disks.contains(victim, text)]

    with disks.tang_unreachable():
        servers.power_on([victim])
        wait_for("the failure of Clevis", lambda: on(victim, "journalctl --boot --unit dujiang-unlock | grep Clevis"))
        assert on(victim, f"ls {DATA}").split() == ["LOCKED"]

        servers.upload("recovery-key", victim)
        on(victim, "dujiang disk unlock --recovery-key recovery-key; rm recovery-key")
        wait_healthy()

    check_purge()
    with Payments():
        operate("dujiang platform failback")
    wait_healthy()
    payments.verify()


def check_purge():
    """The key of a purged application's database must leave the disk and the kernel."""
    scope = ["--scope", "emei/loans/dev"]
    run("dujiang", "apply", "-f", "-", stdin=SCRATCH)
    shutil.copytree("site", "scratch", dirs_exist_ok=True)
    Path("scratch/dujiang.yaml").write_text(SITE.replace("site", "scratch") + "database: true\n")
    operate(f"dujiang app deploy scratch --timeout 3m {shlex.join(scope)}")

    [placement, *_] = query("get", "unit", "scratch", *scope)["status"]["placement"].values()
    host = placement["host"]
    [key] = re.findall(r"identifier: (\w+)", on(host, f"xfs_io -r -c get_encpolicy {DATA}/units/scratch*"))
    on(host, f"test -s {DATA}/disk-keys/{key}")

    operate(f"dujiang delete application scratch --yes {shlex.join(scope)}")
    is_destroyed = f"test ! -e {DATA}/disk-keys/{key}; xfs_io -r -c 'enckey_status {key}' {DATA} | grep Absent"
    wait_for("the end of the key", lambda: on(host, is_destroyed))


def pools():
    """Three further servers become a pool. This kernel may lack Open vSwitch, so the phase sends no packet through OVN."""
    example = (ROOT / "examples/pools.yaml").read_text().replace("# protection:", "protection:")
    Path("pools.yaml").write_text(example.replace("driver: btrfs", "driver: dir").replace("/dev/sdb", "/srv/machines"))

    uplink = {"eth1": {"type": "nic", "nictype": "p2p", "name": "eth1"}}
    names = ["cloud-1", "cloud-2", "cloud-3"]
    for number, name in enumerate(names, 21):
        if name not in servers.existing():
            servers.add(name, "chengdu-1", f"10.1.0.{number}", uplink, {"security.nesting": "true"})
            on(name, "mkdir /srv/machines")

    assert bundles.setup("old", "pools", "-f", "pools.yaml") > 0
    assert bundles.setup("old", "pools", "-f", "pools.yaml") == 0, "the second run has changed something"
    wait_for("the members", lambda: list(query("get", "pool", "dev-chengdu")["status"]["members"]) == names)

    assert on(names[0], "ovn-appctl -t /run/ovn/ovnnb_db.ctl cluster/status OVN_Northbound").count(" at ssl:") == len(names)
    on(names[1], "! ovn-nbctl --db tcp:10.1.0.21:6641 --no-leader-only --timeout 5 show")


def removal():
    """A purge leaves nothing of a host, whose disk can then be encrypted again. The platform lacks that host afterwards."""
    host = HOSTS[-1]
    bound_key = on(host, f"tail -c 40 {disks.BACKING}/key.jwe").strip()
    assert disks.contains(host, bound_key)

    on(host, f"systemctl stop dujiang dujiang-sandboxes; dujiang down --purge --yes; sync {disks.BACKING}")
    assert not on(host, f"find {DATA} {disks.BACKING} -mindepth 1 -maxdepth 1 ! -name lost+found; findmnt --list | grep '^{DATA}[ /]' || true")
    assert not disks.contains(host, bound_key)

    # The second purge finds the data locked.
    on(host, shlex.join(["dujiang", "disk", "encrypt", *disks.tang_pin()]))
    on(host, f"umount --recursive {DATA}; test -e {DATA}/LOCKED; dujiang down --purge --yes; test ! -e {disks.BACKING}/key.jwe")


def rotation():
    def active_versions():
        keys = query("keys", "list")["items"]
        return {key["name"]: [version["number"] for version in key["versions"] if version["state"] != "retired"] for key in keys}

    before = active_versions()
    operate("dujiang db backup unit-1")
    time_before = run("date", "--utc", "+%FT%T.%NZ").strip()
    operate("cp li.pem retired.pem; rm -f recovery-key")

    with Payments() as load:
        operate("dujiang keys rotate --all --recovery-key-out recovery-key --timeout 9m")
        load.wait()

    assert load.total["failed_requests"] == 0, load.total
    after = active_versions()
    assert all(min(after[name]) > max(before[name]) for name in before), after
    operate("! dujiang get hosts --identity retired.pem")
    operate(f"dujiang db restore unit-1 --to {time_before} --name before-{after['platform-secret'][0]}")
    operate("dujiang evidence verify")

    wait_healthy()
    payments.verify()


def blackout():
    """All hosts are off until their certificates have expired, and return without help."""
    with Payments() as load:
        servers.power_off(HOSTS)
        load.stop_sending()
        wait_for_expiry()

        # This one waits for the others for longer than its new certificates last.
        servers.power_on([SURVIVOR])
        wait_for("a new certificate", lambda: on(SURVIVOR, f"openssl x509 -checkend 0 -in {DATA}/identity/agent.pem"))
        wait_for_expiry()

        servers.power_on_all()
        wait_healthy()

    with Payments():
        wait_for_doctor()
    payments.verify()


def repair():
    """The first host loses its copy of the store, and must not found another."""
    with Payments() as load:
        on(FIRST, f"systemctl stop dujiang; rm -r {DATA}/etcd; systemctl start dujiang")
        wait_for("the report", lambda: query("status")["hosts"][FIRST]["member"]["state"] == "no-data")
        runbooks.follow("StoreMemberDown", "Repair a member")
        wait_healthy()
        load.wait()

    payments.verify()


def restore():
    """A backup from the laptop replaces the store of all members, and no payment."""
    operate("rm -f province.store; dujiang config set site marker=before; dujiang store backup province.store")
    with Payments():
        operate("dujiang config set site marker=after")

    servers.upload("province.store", SURVIVOR)
    runbooks.follow("StoreRestore", "Restore a backup")

    # The restore has ended every earlier certificate.
    on(SURVIVOR, "rm -f li.pem; dujiang operator create li --out li.pem")
    servers.download(SURVIVOR, "/root/li.pem")
    wait_healthy()
    for url in servers.CONTROL_URLS.split(","):
        config = wait_for(url, lambda: query("get", "config", "site", "--control", url))
        assert config["spec"]["values"]["marker"] == "before", config
    with Payments():
        wait_for_doctor()
    payments.verify()


def region():
    """Chengdu is cut off, acknowledges more payments, and fails. Guiyang recovers alone, and Chengdu returns."""
    # The survivor has been a primary before, and must not pass for the last one.
    operate("dujiang platform failback")
    wait_healthy()
    operate("dujiang move unit-1 --to guiyang-1")
    operate("dujiang platform failback")
    on(SURVIVOR, "rm -f li.pem wang.pem")
    gaps.register_officers()
    deploy_site("second")
    wait_healthy()

    # Payments to other banks need no other unit, and unit-2 commits nothing during the partition.
    with Payments("--mix", "payments=100") as load:
        with servers.regions_partitioned():
            load.wait(["unit-1"])
            servers.power_off(CHENGDU)

        runbooks.follow("RegionLoss", "Get certificates")
        runbooks.follow("RegionLoss", "Recover without a quorum")
        wait_for("the gaps", lambda: all("await a correction" in str(query("get", "unit", unit)["status"]) for unit in UNITS))
        missing = resume_payments()
        load.wait()

        assert query("unit", "losses", "unit-1")["unknown"], "the report must not claim to be complete"
        assert releases_of_site(SURVIVOR) >= {"first", "second"}

        servers.power_on(CHENGDU)
        runbooks.follow("RegionLoss", "Fail back")
        status = wait_healthy()
        assert all(view["unit"]["status"]["home"] == view["unit"]["spec"]["home"] for view in status["units"].values())
        load.wait()

    runbooks.follow("RegionLoss", "Report the losses")
    reports = {unit: query("unit", "losses", unit) for unit in UNITS}
    assert not any(report["unknown"] for report in reports.values()), reports

    # The bank stores a key with a prefix for its caller.
    listed = {record["key"].split()[-1] for record in reports["unit-1"]["lost"] if record["key"]}
    assert missing <= listed, (missing, listed)
    gaps.write_officer_tokens()
    runbooks.follow("RegionLoss", "Dismiss the rest")
    wait_for("an empty list", lambda: not any("await a correction" in str(query("get", "unit", unit)["status"]) for unit in UNITS))
    wait_for("the acknowledgment", acknowledge_loss)
    payments.verify()
    wait_for_doctor()


def acknowledge_loss():
    """The platform refuses until the primary has reported on the unit's latest revision, so the caller must retry."""
    runbooks.follow("RegionLoss", "Acknowledge the loss")
    return True


def resume_payments():
    """The bank refuses until the lost payments are entered again and every source has exported. Returns the payments' keys."""
    gaps.write_records()
    findings = gaps.failed_verification()
    missing = set(re.findall(r"not in the ledger: \S+ (\S+)", findings))
    assert {payments.acknowledged()[key] for key in missing} == {"unit-1"}, findings

    operate("dujiang-bank-tools discrepancies dismiss gap --token gu.jwt --reason premature")
    refused_approval = "dujiang-bank-tools discrepancies dismiss gap --approve --token shen.jwt --reason premature 2>&1 | grep restore.gap_unverified"
    operate(refused_approval)

    # No ATM has ever paid, so nothing in the ledger points to that source.
    gaps.repeat_payments()
    gaps.write_records(omitted="atm")
    assert "no export of: atm;" in gaps.failed_verification()
    operate(refused_approval)

    gaps.write_records()
    runbooks.follow("RegionLoss", "Resume payments")
    return missing


def support():
    """Plants a secret and a customer's number in resources and logs, and looks for them and for the real keys in a bundle."""
    # The journal supplies account numbers. It does not exist if this phase directly follows the installation.
    if not payments.JOURNAL.exists():
        with Payments():
            pass

    secret, customer = "planted7secret", "510104199001011234"
    run("dujiang", "secret", "set", "site", "password", stdin=secret)
    operate(f"dujiang config set site blocked={customer}")
    operate(f"! dujiang db psql unit-1 -- -c \"SELECT '{secret} {customer}'::int\"")
    fetch_site(f"/customers/{customer}?password={secret}")
    for planted in [secret, customer]:
        wait_for(f"{planted} in the logs", lambda: planted in run("dujiang", "logs", "--search", planted))

    operate("dujiang support-bundle --out bundle.json")
    text = Path("bundle.json").read_text()
    keys = re.findall(r"[A-Za-z0-9+/]{43,}", on(SURVIVOR, f"cat {DATA}/keys/* {DATA}/keyring.json {DATA}/identity/*.pem"))
    accounts = re.findall(r'"(\d{18})"', payments.JOURNAL.read_text())
    assert keys and accounts
    assert not [value for value in {secret, customer, *keys, *accounts} if value in text]

    bundle = json.loads(text)
    assert not bundle["not_collected"], bundle["not_collected"]
    assert all(bundle["parts"][part] for part in ["status", "keys", "resources/units", "logs/agent", "logs/control", "logs/gateway"])


def wait_healthy():
    """Returns the status once all hosts report, all members vote, all instances are ready and all standbys stream."""
    def observe():
        status = query("status")
        assert not status.get("unreadable"), status["unreadable"]
        for name, host in status["hosts"].items():
            assert host["reporting"] and (name not in CONTROL_HOSTS or host["member"]["state"] == "voting"), (name, host)
        for agent in status["agents"].values():
            assert all(instance["ready"] for instance in agent["instances"].values()), agent["instances"]

        for view in status["units"].values():
            streaming = [replica for replica in view["replicas"].values() if replica["reporting"] and (replica["report"] or {}).get("state", {}).get("streaming")]
            assert view["unit"]["status"]["phase"]["name"] == "serving" and len(streaming) == 2, view["waiting"]
            assert view["rpo"]["durability"]["fully_replicated"] == "True", view["rpo"]
        return status

    return wait_for("a healthy platform", observe)


def wait_for_doctor():
    report = wait_for("a diagnosis without failures", lambda: run("dujiang", "doctor"))
    print(re.sub(r"^passed .*\n", "", report, flags=re.M), flush=True)


def wait_for_expiry():
    """Waits until every certificate that has been issued so far has expired."""
    expiry = time.time() + CERTIFICATE_LIFETIME_S + 1
    wait_for("the expiry", lambda: time.time() > expiry)


def etcd_versions():
    """The release series of the running members."""
    banners = on_each(CONTROL_HOSTS, "/proc/$(pidof -s etcd)/exe --version")
    return set(re.findall(r"etcd Version: (\d+\.\d+)", "".join(banners.values())))


def running_versions():
    """The versions that the kernels execute. The guard of the only standby in Guiyang cannot be restarted under load."""
    script = 'for process in /proc/[0-9]*; do grep -qsxz guard $process/cmdline || readlink $process/exe || true; done'
    return set(re.findall(r"/versions/([^/]+)/dujiang", "".join(on_each(HOSTS, script).values())))


def replica_inodes():
    """A rebuild replaces these directories."""
    inodes = on_each(HOSTS, f"find {DATA}/units -maxdepth 3 -path '*/pgdata/base' -printf '%i %p\\n' | sort")
    assert "".join(inodes.values()).count("\n") == 3 * len(UNITS), inodes
    return inodes


def deploy_site(edition):
    """An ordinary application, whose release the control servers store."""
    Path("site").mkdir(exist_ok=True)
    Path("site/dujiang.yaml").write_text(SITE)
    Path("site/index.html").write_text(f"edition {edition}\n")
    operate("dujiang app deploy site --timeout 3m")
    wait_for("the site", lambda: edition in fetch_site("/index.html"))


def fetch_site(path):
    """Trusts only the CA of the installation, as a customer may."""
    return run("curl", "-sS", "--cacert", "ca.pem", "-H", "Host: site.localhost", f"https://{ADDRESSES[SURVIVOR]}:8443{path}")


def releases_of_site(host):
    """The editions that one control server can deliver."""
    editions = set()
    for release in query("release", "list", "site-deploy"):
        url = f"https://{ADDRESSES[host]}:7000/v1/releases/{release['metadata']['name']}/content"
        run("curl", "-fsS", "--cacert", "li.pem", "--cert", "li.pem", "--output", "release.tar", url)
        editions.update(re.findall(r"edition (\w+)", Path("release.tar").read_text(errors="replace")))
    return editions
