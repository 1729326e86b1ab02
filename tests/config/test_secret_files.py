"""Secrets in files of their own, and how strong a secret is."""

from pathlib import Path

import pytest

from dynamo.config import ConfigError, load
from dynamo.config.secret_strength import is_weak

LISTEN = "listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}\n"


def written(folder: Path, cluster: str) -> Path:
    path = folder / "n.yaml"
    path.write_text(f"{LISTEN}cluster: {{{cluster}}}\n")
    return path


def test_each_secret_can_come_from_a_file(tmp_path: Path) -> None:
    """A relative path starts at the folder of the configuration."""
    (tmp_path / "secret").write_text("  the secret\n\n")
    (tmp_path / "admin").write_text("the token of operators")
    (tmp_path / "metrics").write_text("the token for metrics\n")
    files = "secret_file: secret, admin_token_file: admin, metrics_token_file: metrics"
    cluster = load(written(tmp_path, files), host_name="n1").cluster
    assert cluster.secrets == ("the secret",)
    assert (cluster.admin_token, cluster.metrics_token) == (
        "the token of operators",
        "the token for metrics",
    )


def test_the_lines_of_a_file_are_the_secrets_of_a_list(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("null\nnew\n")
    cluster = load(written(tmp_path, "secret_file: secret"), host_name="n1").cluster
    assert cluster.listed_secrets == (None, "new")
    assert (cluster.sends_open, cluster.accepts_open) == (True, True)


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (None, "cannot be read (No such file or directory)"),
        (b"\n", "has 0 lines with a secret"),
        (b"null\n", "contains only null"),
        (b"\xfe\xfd", "is not text"),
    ],
)
def test_a_file_without_a_secret_is_rejected(
    tmp_path: Path, content: bytes | None, why: str
) -> None:
    if content is not None:
        (tmp_path / "secret").write_bytes(content)
    with pytest.raises(ConfigError) as refused:
        load(written(tmp_path, "secret_file: secret"), host_name="n1")
    assert refused.value.key == "cluster.secret_file"
    assert why in str(refused.value)


def test_the_content_of_a_file_is_checked_and_not_printed(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("hunter2")
    with pytest.raises(ConfigError, match="at least 16 characters") as refused:
        load(written(tmp_path, "admin_token_file: token"), host_name="n1")
    assert "hunter2" not in str(refused.value)


def test_a_secret_and_its_file_exclude_each_other(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("one")
    path = written(tmp_path, "secret: two, secret_file: secret")
    with pytest.raises(ConfigError, match=r"conflicts with cluster\.secret; keep one"):
        load(path, host_name="n1")


def test_variable_overrides_a_secret_file(tmp_path: Path) -> None:
    path = written(tmp_path, "secret_file: missing, admin_token: the token of the file")
    (tmp_path / "admin").write_text("the token of the variable")
    environ = {
        "DYNAMO_CLUSTER_SECRET": "given",
        "DYNAMO_CLUSTER_ADMIN_TOKEN_FILE": str(tmp_path / "admin"),
    }
    cluster = load(path, host_name="n1", environ=environ).cluster
    assert (cluster.secrets, cluster.admin_token) == (("given",), "the token of the variable")
    environ = {"DYNAMO_CLUSTER_SECRET": "given", "DYNAMO_ADMIN_TOKEN": "a token for operators"}
    assert load(path, host_name="n1", environ=environ).cluster.admin_token == (
        "a token for operators"
    )


@pytest.mark.parametrize(
    ("secret", "weak"),
    [
        ("", True),
        ("demo", True),
        ("correct horse battery staple", True),
        ("0123456789", True),
        ("a" * 100, True),
        ("abab" * 20, True),
        ("9f86d081884c7d659a2feaa0c55ad015", False),
        ("9f86d081884c7d659a2feaa0c55ad01", True),
        ("wJalrXUtnFEMI7MDENGbPx", False),
        ("wJalrXUtnFEMI7MDENGbP", True),
        ("cleft cam synod lacy yr wok exile plaza tundra mosaic hubbub quill", False),
    ],
)
def test_a_secret_is_weak_below_128_bits(secret: str, weak: bool) -> None:
    """128 bits are 32 hexadecimal digits, 22 letters and digits, or ten words rolled with dice."""
    assert is_weak(secret) is weak
