"""The command shows a host with several processes as one node."""

from dynamo import __version__
from tests.support.scripted_node import ScriptedNode, member, run_command


def add_host(store: ScriptedNode, **second) -> None:
    processes = [member("n2", objects=10), member("n2/2", objects=20, **second)]
    store.members.append(member("n2", api=store.members[0]["api"], objects=30, processes=processes))


def rows(store: ScriptedNode, *options: str) -> list[str]:
    lines = run_command("status", *options, url=store.url).stdout.splitlines()
    return [" ".join(line.split()) for line in lines[1:] if not line.startswith("Last backup")]


def test_status_has_one_row_for_a_host_and_its_processes_on_request(store: ScriptedNode) -> None:
    add_host(store, liveness="dead")
    head = "NODE ZONE STATE DISK REPLICAS HINTS VERSION PROCESSES PING SYNC P99"
    host = f"n2 z1 1 of 2 processes down – 30 – {__version__} 2 – – –"
    assert rows(store) == [head, host, "n1 is healthy (--all lists all nodes)"]
    assert rows(store, "--processes")[2:] == [
        host,
        f"n2 healthy – 10 – {__version__} – – –",
        f"n2/2 down – 20 – {__version__} – – –",
    ]


def test_wait_waits_for_every_process(store: ScriptedNode) -> None:
    add_host(store, liveness="dead")
    result = run_command("wait", "--timeout", "3", url=store.url)
    assert result.exit_code == 1
    assert "The process n2/2 is down." in result.stderr


def test_wait_waits_for_a_process_whose_join_has_not_begun(store: ScriptedNode) -> None:
    add_host(store, role="joining")
    result = run_command("wait", "--timeout", "3", url=store.url)
    assert (result.exit_code, "n2/2 is joining." in result.stderr) == (1, True)


def test_a_process_cannot_be_removed_alone(store: ScriptedNode) -> None:
    add_host(store)
    result = run_command("ring", "remove", "n2/2", "--yes", url=store.url)
    assert (result.exit_code, store.requests("POST")) == (2, [])
    assert "lower node.processes on n2" in result.stderr


def test_a_replacement_gets_as_many_processes(store: ScriptedNode) -> None:
    add_host(store, liveness="dead")
    store.members[1]["liveness"] = "dead"
    told = run_command("ring", "replace", "n2", url=store.url).stdout
    assert "--set node.processes=2" in told
    assert "weight: 1.0, processes: 2}" in told


def test_a_change_of_the_number_of_processes_is_reported(store: ScriptedNode) -> None:
    store.cluster["change"] = {"joining": [], "leaving": [], "regrouping": ["n1"]}
    assert rows(store)[-1] == "n1 is changing the number of processes."
