"""Runs docs/guides/systemd.md under a real systemd."""

import re

import pytest

from tests.deploy.guides import read_blocks
from tests.deploy.systemd import Server
from tests.support.releases import RELEASES

pytestmark = [
    pytest.mark.long,
    pytest.mark.repetition,
    pytest.mark.needs("systemctl", "dbus-daemon", "curl"),
]

PAGE = "docs/guides/systemd.md"
DROP_IN = "/etc/systemd/system/dynamo.service.d/override.conf"
EXPOSURE_MAX = 2.5
"""The limit for the rating of `systemd-analyze security`, from 0 to 10."""
OR_WARNING = "|| [ $? = 10 ]"
"""On a busy machine, `status` and `doctor` warn that the node is slow."""

_, PREPARE = read_blocks(PAGE, "Installing")
PREPARE_WITHOUT_USER, _ = PREPARE.split("useradd")
(CONFIGURE,) = read_blocks(PAGE, "Configuring the first node")
(START,) = read_blocks(PAGE, "Starting the service")
LOG_IN = f"{read_blocks(PAGE, 'Logging in')[0].rstrip()} {OR_WARNING}"
(REPLACE_UNIT,) = read_blocks("docs/guides/upgrading.md", "Replacing a unit")


def start_with_old_unit(server: Server) -> None:
    next(release for release in RELEASES if release.name == "0.7.0").unpack(server.root)
    server.run(START.replace("dynamo unit", "PYTHONPATH=/0.7.0 dynamo unit") + LOG_IN)
    server.run("grep -x ProtectSystem=strict /etc/systemd/system/dynamo.service")


def edit_unit(server: Server, line: str) -> None:
    """Replace the drop-in through `systemctl edit`."""
    (server.root / "lines").write_text(f"[Service]\n{line}\n")
    server.run("SYSTEMD_EDITOR='cp /lines' systemctl edit dynamo", has_terminal=True)


def mount_disk(server: Server, folder: str) -> None:
    """Mount an empty disk, and give it to the user who owns the data."""
    server.run(
        f"mkdir -p {folder}; mount -t tmpfs -o size=3g,mode=755 disk {folder}\n"
        f"chown --reference /var/lib/dynamo/ {folder}"
    )


def store_files(server: Server, data_dir: str = "/var/lib/dynamo") -> None:
    server.until(f"test -s {data_dir}/secrets/first_key")
    server.run(
        f"dynamo login < {data_dir}/secrets/first_key\n"
        "mkdir files; for i in $(seq 20); do head -c ${i}0000 /dev/urandom > files/$i; done\n"
        "dynamo bucket make photos; dynamo cp -r ./files photos/files"
    )


def check_files(server: Server) -> None:
    """Check that all disks are up, and that all files can be read and written."""
    server.run(
        "dynamo wait; rm -rf copies; dynamo cp -r photos/files ./copies\n"
        '[ "$(cat files/* | cksum)" = "$(cat copies/* | cksum)" ]\n'
        "dynamo cp -r ./files photos/files"
    )


def wait_for_doctor(server: Server, words: str) -> str:
    report = server.until(f"(dynamo doctor || true) > report; grep -q '{words}' report; cat report")
    return " ".join(report.split())


def test_the_guide_yields_a_hardened_service_whose_journal_has_working_commands(server) -> None:
    server.run(PREPARE + CONFIGURE + START + LOG_IN)
    journal = server.until("journalctl -u dynamo -o cat > log; grep -q DYNAMO_KEY log; cat log")
    commands = re.findall(r"^ +((?:DYNAMO_|dynamo |curl ).*)", journal, re.MULTILINE)
    assert len(commands) == 4, journal
    server.run("\n".join(commands))
    assert "first" in server.run(f"dynamo ls; dynamo doctor {OR_WARNING}")
    server.run(f"systemd-analyze security --threshold={10 * EXPOSURE_MAX:.0f} dynamo")

    server.run(
        "install -d -o dynamo /var/log/store\n"
        "echo AUDIT=/var/log/store/audit > /etc/dynamo/environment\n"
        "echo 'log: {audit: \"${AUDIT}\"}' >> /etc/dynamo/node.yaml\n"
        "systemctl reload-or-restart dynamo; dynamo wait; dynamo bucket make second"
    )
    assert "node.yaml is valid" in server.run(f"dynamo doctor {OR_WARNING}")
    server.until("grep second /var/log/store/audit")

    edit_unit(server, "AmbientCapabilities=CAP_NET_BIND_SERVICE")
    server.run("sed -i s/:9001/:443/ /etc/dynamo/node.yaml; systemctl restart dynamo")
    server.until("curl -sf 127.0.0.1:443/minio/health/live")
    server.run('systemctl stop dynamo; [ "$(systemctl show -P Result dynamo)" = success ]')


def test_a_node_starts_by_itself_once_its_address_exists(server: Server) -> None:
    address = "192.0.2.7"
    server.run(f"{PREPARE}{CONFIGURE.rstrip()} --set listen.api={address}:8001")
    server.fail(START)
    # By default, systemd gives up after five starts.
    server.until('[ "$(systemctl show -P NRestarts dynamo)" -gt 5 ]')
    assert address in server.run("journalctl -u dynamo")
    server.add_address(address)
    server.until(f"curl -skf https://{address}:8001/readyz")


def test_an_added_disk_works_after_restarts_and_its_faults_are_seen(server: Server) -> None:
    server.run(PREPARE + CONFIGURE.rstrip() + " --processes 2")
    server.run(START.replace("enable --now", "enable"))
    edit_unit(server, "SystemCallErrorNumber=")  # A filtered system call now ends its process.
    server.run("systemctl start dynamo\n" + LOG_IN)
    store_files(server)
    mount_disk(server, "/disks/a")
    server.run("dynamo disk add m1 /disks/a --yes; dynamo wait; systemctl restart dynamo")
    check_files(server)

    server.run("systemctl stop dynamo; mkdir /away; mount --bind /disks/a /away; umount /disks/a")
    server.run("systemctl start dynamo")
    wait_for_doctor(server, "is not mounted")
    server.run("mount --bind /away /disks/a")
    check_files(server)

    server.run("systemctl stop dynamo; mount -o remount,ro /disks/a; systemctl start dynamo")
    report = wait_for_doctor(server, "is read-only")
    assert "dynamo disk replace m1 /disks/a" in report
    assert "ReadWritePaths" not in report
    assert not re.search(r"SIGSYS|/SYS|signal 31", server.run("journalctl -u dynamo"))


def test_under_the_unit_of_an_older_release_the_messages_name_the_remedy(server: Server) -> None:
    server.run(PREPARE + CONFIGURE)
    start_with_old_unit(server)
    store_files(server)
    mount_disk(server, "/mnt/a")
    refusal = server.fail("dynamo disk add m1 /mnt/a --yes")
    (line,) = re.findall(r"`(ReadWritePaths=.*?)`", refusal)
    edit_unit(server, line)
    server.run("dynamo disk add m1 /mnt/a --yes; dynamo wait; systemctl restart dynamo")
    check_files(server)

    server.run(f"rm {DROP_IN}; systemctl daemon-reload; systemctl restart dynamo")
    report = wait_for_doctor(server, "is read-only")
    assert f"`{line}`" in report
    assert "dynamo disk replace" not in report

    server.run(
        "install -d -o dynamo /audit; echo DYNAMO_LOG_AUDIT=/audit/a > /etc/dynamo/environment"
    )
    server.fail("systemctl restart dynamo")
    server.until("journalctl -u dynamo > log; grep ReadWritePaths=-/audit log")
    server.run("systemctl stop dynamo; systemctl reset-failed\n" + REPLACE_UNIT)
    check_files(server)


def test_a_dynamic_user_keeps_a_disk_and_can_become_permanent(server: Server) -> None:
    server.run(PREPARE_WITHOUT_USER + CONFIGURE + START + LOG_IN)
    assert server.run("systemctl show -P DynamicUser dynamo") == "yes\n"
    store_files(server)
    server.run("mkdir /mnt/b")
    assert "permanent user" in server.fail("dynamo disk add m1 /mnt/b --yes")
    mount_disk(server, "/mnt/a")
    server.run("dynamo disk add m1 /mnt/a --yes; dynamo wait; systemctl restart dynamo")
    check_files(server)

    *preparation, start = REPLACE_UNIT.splitlines()
    (chown,) = re.findall(r"chown .*", server.run("\n".join(preparation)))
    server.run(f"{chown}\n{start}")
    assert server.run("stat -c '%F %U' /var/lib/dynamo") == "directory dynamo\n"
    check_files(server)


def test_a_node_that_was_started_by_hand_keeps_its_files(server: Server) -> None:
    server.run(f"{PREPARE}dynamo init --no-start")
    server.run("systemd-run --unit by-hand --same-dir --setenv HOME dynamo start")
    server.until("curl -sf 127.0.0.1:8001/readyz")
    server.run(LOG_IN.replace("/var/lib/dynamo", "data/m1"))
    store_files(server, "data/m1")
    server.run("systemctl stop by-hand")
    (move,) = read_blocks(PAGE, "Keeping an existing node")
    server.run(move + START + LOG_IN)
    check_files(server)
