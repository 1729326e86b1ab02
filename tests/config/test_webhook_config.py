"""Tests of `events.webhooks` in the configuration."""

from pathlib import Path

import pytest

from dynamo.config import Config, ConfigError, load

URL = "url: 'http://192.0.2.7/hidden'"


def load_with(folder: Path, webhooks: str) -> Config:
    listen = "listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}"
    (folder / "node.yaml").write_text(f"{listen}\nevents:\n  webhooks: {webhooks}\n")
    return load(folder / "node.yaml", host_name="n1")


def test_a_secret_may_be_in_a_file_and_is_never_shown(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("hidden word\n")
    config = load_with(tmp_path, f"{{1: {{{URL}, token_file: token, timeout: 2.5}}}}")
    webhook = config.events.webhooks["1"]
    assert (webhook.token, webhook.timeout, webhook.records_per_request) == ("hidden word", 2.5, 1)
    assert "hidden" not in repr(config.events)
    assert config.file_with_secrets is None
    assert load_with(tmp_path, f"{{a: {{{URL}, secret: hidden}}}}").file_with_secrets


@pytest.mark.parametrize(
    ("webhooks", "said"),
    [
        ("[a]", "line 3: events.webhooks: has no names"),
        (f"{{'a:b': {{{URL}}}}}", "'a:b' is not a name"),
        (f"{{{URL}}}", "events.webhooks.url: has no keys"),
        ("{a: {}}", "events.webhooks.a: has no url"),
        ("{a: {url: 'ftp://host/hidden'}}", "a.url: is malformed; use http://"),
        ("{a: {url: 'http://host:99999/hidden'}}", "a.url: has no valid host and port"),
        ("{a: {url: 'http://me:hidden@host/'}}", "a.url: contains a user name"),
        (f"{{a: {{{URL}, tokn: hidden}}}}", "a.tokn: is not a key; did you mean token"),
        (f"{{a: {{{URL}, token:hidden}}}}", "a.token: is not a key; did you mean token: VALUE"),
        (f'{{a: {{{URL}, token: "hidden\\n"}}}}', "a.token: has characters"),
        (f"{{a: {{{URL}, token: hidden, token_file: x}}}}", "a.token_file: conflicts with token"),
        (f"{{a: {{{URL}, secret_file: none}}}}", "none cannot be read"),
        (f"{{a: {{{URL}, ca: node.yaml}}}}", "a.ca: has no certificate"),
        (f"{{a: {{{URL}, requests_at_once: 0}}}}", "0 is not valid; use a number from 1 to 256"),
    ],
)
def test_a_mistake_is_reported_without_the_secret(tmp_path: Path, webhooks: str, said: str) -> None:
    with pytest.raises(ConfigError) as refused:
        load_with(tmp_path, webhooks)
    assert said in str(refused.value)
    assert "hidden" not in refused.value.key + refused.value.problem
