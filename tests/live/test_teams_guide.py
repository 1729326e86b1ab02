"""Replaces the first key and sets up three teams on a real node, as the guides show."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.support.processes import ROOT, Cluster
from tests.support.s3 import ADMIN

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("openssl")]

COMMANDS_S = 300
TEAMS = (ROOT / "docs/guides/teams.md").read_text()
SECURITY = (ROOT / "docs/guides/security.md").read_text()


def read_blocks(text: str, language: str = "sh") -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def write_script(first_key: Path) -> str:
    replacement = read_blocks(SECURITY.partition("### Replacing the first key")[2])[0]
    declaration, check, on_call, backup, history = read_blocks(TEAMS)
    without_token = "(export HOME=$PWD/other\n{})".format
    return f"""
until [ -s {first_key} ]; do sleep 0.1; done
dynamo login $DYNAMO_NODE < {first_key}
echo {ADMIN} | dynamo login
dynamo bucket make --s3 check
echo kept | dynamo cp - check/hello.txt
{replacement.replace("key rm", "key rm --yes")}
dynamo cat check/hello.txt
{declaration}
{check.strip()} || echo "status $? with an undeclared key"
echo '  {re.search("`(ops: .*?)`", TEAMS)[1]}' >> teams.yaml
{check}
{without_token(on_call)}
{backup.replace("/mnt/backup", ".")}
{without_token(history)}
"""


@pytest_twisted.ensureDeferred
async def test_three_teams_share_a_cluster(tmp_path: Path) -> None:
    settings = {"access": "keys", "cluster": {"admin_token": ADMIN}}
    cluster = Cluster(tmp_path, ["n1"], settings, {}, seeds=[], token=ADMIN)
    (home := tmp_path / "home").mkdir()
    (home / "teams.yaml").write_text(read_blocks(TEAMS, "yaml")[0])
    try:
        await cluster.start()
        result = await deferToThread(
            subprocess.run,
            ["bash", "-exc", write_script(tmp_path / "n1/secrets/first_key")],
            cwd=home,
            env={
                "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
                "HOME": str(home),
                "DYNAMO_NODE": cluster["n1"].url,
                "DYNAMO_BACKUP_PASSPHRASE": "passphrase-of-the-backup",
            },
            input="",
            capture_output=True,
            text=True,
            timeout=COMMANDS_S,
        )
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()
    assert result.returncode == 0, result.stderr
    assert "\nkept\n" in result.stdout
    assert "status 10 with an undeclared key" in result.stdout
    assert "web-uploads/report.csv to web-uploads/archive/report.csv" in result.stdout
