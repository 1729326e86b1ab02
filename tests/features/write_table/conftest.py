import pytest

from dynamo.cli.backup.rules import cipher


@pytest.fixture
def backup_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "open sesame")
    monkeypatch.setattr(cipher, "SCRYPT_COST", 4)
    monkeypatch.setattr("os.fsync", lambda handle: None)
    return tmp_path / "backup"
