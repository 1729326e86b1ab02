"""An excluded node stays out, although it has the certificate that all nodes share."""

import shutil
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from dynamo.api.secret import SecretStateJson
from dynamo.cli.commands.secret import explain_completion
from dynamo.features.secret_rotation.rules import DROP
from dynamo.http.certificates import BadCertificate, read_cert_and_key
from dynamo.kernel.peers.member_tls import make_mutual_tls_context
from dynamo.kernel.wire.secret_proof import PROOF_PREFIX
from sim.shell import RequestFailed
from tests.features.secret_rotation.test_secret_rotation import NAMES, Rotating
from tests.kernel.peers.test_certificates import operated
from tests.support.replies import build

pytestmark = pytest.mark.long


class CertifiedCluster(Rotating):
    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch, processes: Any = 1) -> None:
        operated(folder, "shared", name="shared", host=" ".join(NAMES))
        files = {name: str(folder / f"shared/{name}.pem") for name in ("ca", "cert", "key")}
        super().__init__(folder, monkeypatch, processes, tls=files)

    def rotate(self, *without: str) -> str:
        self.begin(*without)
        self.reach(DROP)
        return self.check_end("n1", "n2")

    def exclude_n3(self) -> str:
        self.kill("n3")
        self.run(10)
        return self.rotate("n3")

    def restart(self, name: str, *, is_emptied: bool = False, **settings: Any) -> None:
        self.kill(name)
        host = self.world.hosts[name]
        host.config = replace(host.config, cluster=replace(host.config.cluster, **settings))
        if is_emptied:
            host.drive.wipe()
            shutil.rmtree(self.folder / name, ignore_errors=True)
        self.start(name)

    def check_n3_is_out(self) -> None:
        self.run(15)  # Members that have just started must first find that n3 is down.
        self.put("later", "for members", at="n2")
        with pytest.raises(RequestFailed, match="503"):
            self.get("later", at="n3", r=2)
        with pytest.raises(RequestFailed, match="503"):
            self.put("planted", "by n3", at="n3", w=2)
        assert not self.get("planted", at="n2").siblings
        members = (name for name in self.world.running() if name != "n3")
        assert not any(self.world.node(name).view.is_healthy("n3") for name in members)


def test_an_excluded_node_stays_out_and_its_replacement_joins(tmp_path, monkeypatch):
    cluster = CertifiedCluster(tmp_path, monkeypatch, {"n1": 2})
    cluster.exclude_n3()
    assert "Before n3 can rejoin" in explain_completion(
        build(SecretStateJson, cluster.ask("/v1/secret"))
    )
    cluster.restart("n1")
    cluster.start("n3")
    cluster.check_n3_is_out()

    cluster.restart("n3", is_emptied=True, secret=cluster.check_end("n1", "n2"))
    assert cluster.world.run_until(lambda: cluster.world.node("n3").view.joined, 1, 60)
    cluster.run(10)
    cluster.begin()
    while cluster.part("n3").latest.without or cluster.part("n3").latest.step != DROP:
        cluster.put("during a rotation", "1", at="n3", w=3)
        cluster.run(0.2)
        assert cluster.time < 300
    assert cluster.check_end(*NAMES).startswith(PROOF_PREFIX)


def test_a_node_that_returns_during_the_rotation_is_cut_off(tmp_path, monkeypatch):
    cluster = CertifiedCluster(tmp_path, monkeypatch)
    cluster.kill("n3")
    cluster.run(10)
    obstacle = tmp_path / "n1/secrets/rotated"
    obstacle.mkdir(parents=True)
    cluster.begin("n3")
    cluster.start("n3")
    cluster.run(5)
    cluster.put("earlier", "1", at="n3", w=3)
    obstacle.rmdir()
    cluster.reach(DROP)
    cluster.check_end("n1", "n2")
    cluster.check_n3_is_out()


def test_an_empty_node_does_not_join_an_excluded_seed(tmp_path, monkeypatch):
    cluster = CertifiedCluster(tmp_path, monkeypatch)
    secret = cluster.exclude_n3()
    cluster.kill("n1")
    cluster.start("n3")
    seeds = (cluster.world.hosts["n3"].config.listen.cluster,)
    cluster.restart("n2", is_emptied=True, secret=secret, seeds=seeds)
    cluster.run(10)
    view = cluster.world.node("n2").view
    assert not view.peers.by_name
    assert "has another cluster.secret" in view.tcp_fallback.refusal


def test_a_manual_rotation_does_not_end_the_exclusion(tmp_path, monkeypatch):
    cluster = CertifiedCluster(tmp_path, monkeypatch)
    secret = cluster.exclude_n3()
    for secrets in (("chosen by the operator", secret), "chosen by the operator"):
        for name in ("n1", "n2"):
            cluster.restart(name, secret=secrets)
        cluster.run(2)
    cluster.start("n3")
    cluster.check_n3_is_out()


def test_proofs_begin_only_with_an_exclusion(tmp_path, monkeypatch):
    cluster = CertifiedCluster(tmp_path, monkeypatch)
    assert not cluster.rotate().startswith(PROOF_PREFIX)
    assert cluster.exclude_n3().startswith(PROOF_PREFIX)
    state = cluster.ask("/v1/secret", at="n2")
    assert "A certificate alone admits no node" in explain_completion(build(SecretStateJson, state))
    assert "NOT lock out n3" in explain_completion(
        build(SecretStateJson, state, requires_proof=False)
    )
    cluster.start("n3")
    cluster.check_n3_is_out()


def test_peers_name_an_expired_certificate(tmp_path, monkeypatch):
    cluster = CertifiedCluster(tmp_path, monkeypatch)
    with pytest.raises(BadCertificate):
        operated(tmp_path, "n3", name="n3", days=-1)
    ca, cert, key = (tmp_path / f"n3/{name}.pem" for name in ("ca", "cert", "key"))
    # OpenSSL reads the real clock, so the certificate cannot expire in simulated time.
    expired = make_mutual_tls_context(read_cert_and_key("tls", cert, key), ca.read_bytes())
    cluster.kill("n3")
    cluster.run(10)
    cluster.start("n3")
    monkeypatch.setattr(cluster.world.node("n3").kernel.cluster.tls, "getContext", lambda: expired)
    cluster.run(30)
    for name in ("n1", "n3"):
        problems = cluster.ask("/v1/problems", at=name)["problems"]
        assert "the certificate of n3 has expired" in str(problems), str(problems)
        assert "replication.n" not in str(problems)


def test_missing_certificate_files_are_a_problem_until_they_are_back(tmp_path, monkeypatch):
    cluster = CertifiedCluster(tmp_path, monkeypatch)
    for source, target, is_reported in (("shared", "away", True), ("away", "shared", False)):
        (tmp_path / source).rename(tmp_path / target)
        cluster.run(10)
        assert ("certificate_reload_fails" in str(cluster.ask("/v1/problems"))) == is_reported
