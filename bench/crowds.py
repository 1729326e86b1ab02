"""Measures a light key beside a crowd, and overload, beside MinIO and Garage.

The servers get one half of the cores, and the clients and the balancer the other. Each job runs on
a new cluster. Unless they download, clients send S3 PUTs and GETs of 4 KiB in equal numbers.

    N-clients     N clients of one key keep the first server busy, and wait up to 70 s for each
                  response. Another key reads 4 KiB from that server ten times a second.
    N-downloads   the same, but the N clients download 48 MiB again and again
    Nx            all servers get N times their capacity, from clients that give up after 5 s.
                  Then they get 30 % of it, and have recovered once no request fails and the p90 is
                  below 0.3 s. The capacity is the mean of what 120 clients get before and after.

A cell has the median of the rounds and their range. A failed read of the light key counts as
infinitely slow. Distrust a job in which the generator has errors, or uses most of its cores.
That is likely in an overload with TLS, where each timeout costs a new handshake.

`--balancer` runs the file that `dynamo connect` prints, in front of this store only. Clients reach
it without TLS. `make bench NAME=peers ARGS=--help` explains how to install the other stores. MinIO
also needs `mc`, from the package `minio-client`.
"""

import argparse
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.harness.balancer import PRINTED, TRUST_BALANCER, running_printed_balancer
from bench.harness.clusters import exported
from bench.harness.costs import take_turns
from bench.harness.crowd_jobs import FILES, Figures, Trial
from bench.harness.headlines import parse_with_headlines, publish_headlines
from bench.harness.nodes import MIB, PROCESSES, ROOT, free_port, list_down_reports
from bench.harness.own_errors import raise_file_limit
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.small_requests import store_small_files
from bench.harness.stores import (
    LABELS,
    add_reader_key,
    describe_setup,
    enter_namespace,
    imitate_network,
    program_of,
    running_store,
    with_tls,
)
from tools.release.benchmarks import NO_FIGURE

STORES = ("ours", "minio", "garage")
JOBS = ("500-clients", "3000-clients", "200-downloads", "2x", "4x")
KINDS = {
    r"([1-9]\d*)-clients": ("Beside {:,g} clients", Trial.run_clients),
    r"([1-9]\d*)-downloads": ("Beside {:,g} downloads", Trial.run_downloads),
    r"([1-9]\d*(?:\.\d+)?)x": ("At {:g} times the capacity", Trial.run_overload),
}
"""The title and the function of each kind of job, by the pattern of its name."""


class Job(NamedTuple):
    title: str
    run: Callable[[Trial, float], Figures]
    size: float


class Column(NamedTuple):
    """A store in the tables. `name` is in `LABELS`, and `tree` has our code."""

    label: str
    name: str
    tree: Path = ROOT


def parse_job(name: str) -> Job:
    for pattern, (title, run) in KINDS.items():
        if found := re.fullmatch(pattern, name):
            return Job(title.format(float(found[1])), run, float(found[1]))
    raise ValueError(f"{name} is no job. Use names such as {', '.join(JOBS)} or 1.2x.")


@contextmanager
def pinned(cores: Sequence[int]) -> Iterator[None]:
    """Run only on these cores. Processes that start meanwhile stay on them."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


@contextmanager
def running_trial(column: Column, options: argparse.Namespace) -> Iterator[Trial]:
    """Start a store and its balancer, and add the files and the light key."""
    has_balancer = options.balancer and program_of(column.name) == "ours"
    cores = sorted(os.sched_getaffinity(0))
    started = running_store(
        column.name,
        options.nodes,
        column.tree,
        more=TRUST_BALANCER if has_balancer else "",
        processes=options.processes,
        find_port=partial(free_port, options.processes),
    )
    with ExitStack() as stack:
        with pinned(cores[: len(cores) // 2] or cores):
            store = stack.enter_context(started)
        stack.enter_context(pinned(cores[len(cores) // 2 :]))
        store_small_files(store, FILES)
        trial = Trial(store, add_reader_key(column.name, store), options.seconds)
        if has_balancer:
            balancer = running_printed_balancer(options.balancer, store.servers[0])
            trial.balancer, port = stack.enter_context(balancer)
            trial.store = replace(store, ports=[port] * len(store.ports), tls=False)
        yield trial


def measure(column: Column, job: Job, options: argparse.Namespace) -> Figures:
    say(f"{job.title}: {column.label}")
    with running_trial(column, options) as trial:
        figures = job.run(trial, job.size)
        servers = trial.store.servers
        figures["generator: own errors"] = trial.own_errors
        if trial.balancer:
            figures["balancer: peak memory, MiB"] = trial.balancer.memory()["VmHWM"] / MIB
        if program_of(column.name) == "ours":
            figures["reports that a node is down"] = len(list_down_reports(servers))
        figures["servers that exited"] = sum(not server.running for server in servers)
    say("  " + "; ".join(f"{label} {figure:.0f}" for label, figure in figures.items()))
    return figures


def format_job(title: str, rounds: Mapping[str, Sequence[Figures]]) -> str:
    """Return the table of a job. `rounds` has the figures of each column, by its label."""
    labels = dict.fromkeys(label for each in rounds.values() for label in each[0])

    def format_cell(label: str, figures: Sequence[Figures]) -> str:
        found = [each[label] for each in figures if label in each]
        if not found:
            return NO_FIGURE
        return format_range(found, 0) if len(set(found)) > 1 else f"{found[0]:.0f}"

    rows = [[label, *(format_cell(label, each) for each in rounds.values())] for label in labels]
    return format_table([title, *rounds], rows)


def list_columns(options: argparse.Namespace, stack: ExitStack) -> list[Column]:
    names = [with_tls(name) if options.tls else name for name in options.stores]
    columns = [Column(LABELS[name], name) for name in names]
    if options.commit:
        name = with_tls("ours") if options.tls else "ours"
        label = LABELS[name].replace(LABELS["ours"], options.commit)
        columns.insert(0, Column(label, name, stack.enter_context(exported(options.commit))))
    return columns


def describe_options(options: argparse.Namespace) -> str:
    text = f"{options.nodes} servers, {options.seconds} s for each load, rounds: {options.rounds}."
    if options.processes > 1:
        text += f" Each dynamo node has {options.processes} processes."
    if options.balancer:
        text += f" Clients reach dynamo through {PRINTED[options.balancer]}."
    return text


def name_section(options: argparse.Namespace) -> str:
    """Return the section of the page, which differs for each setup."""
    processes = f"{options.processes}-processes" if options.processes > 1 else ""
    return "-".join(filter(None, ["crowds", "tls" * options.tls, processes, options.balancer]))


def main() -> None:
    parser = make_parser(__doc__)
    add = parser.add_argument
    add("--stores", nargs="*", choices=STORES, default=STORES)
    add("--commit", help="also measure this commit, with the balancer file that it prints")
    add("--jobs", nargs="+", default=JOBS, help=f"default: {' '.join(JOBS)}")
    add("--rounds", type=int, default=3, help="the stores take turns")
    add("--seconds", type=int, default=15, help="the duration of each load")
    add("--nodes", type=int, default=3)
    add("--tls", action="store_true", help="to and between the servers, except with Garage")
    add("--processes", type=int, default=PROCESSES, help="for each node of this store")
    add("--balancer", choices=PRINTED)
    quick_jobs = ["50-clients", "5-downloads", "2x"]
    add_quick(parser, stores=["ours"], jobs=quick_jobs, rounds=1, seconds=2)
    options = parse_with_headlines(parser)
    if options.nodes < 3 or min(options.rounds, options.seconds, options.processes) < 1:
        parser.error("--nodes must be at least 3, and the other numbers must be positive.")
    if not options.stores and not options.commit:
        parser.error("There is nothing to measure. Give --stores or --commit.")
    try:
        jobs = [parse_job(name) for name in options.jobs]
    except ValueError as error:
        parser.error(str(error))
    tools = ["openssl", options.balancer, "mc" if "minio" in options.stores else None]
    enter_namespace(options.stores, [tool for tool in tools if tool])
    imitate_network()
    raise_file_limit()
    texts = [f"{describe_setup(options.stores)}\n{describe_options(options)}"]
    with ExitStack() as stack:
        columns = list_columns(options, stack)
        for job in jobs:
            loads = {column.label: partial(measure, column, job, options) for column in columns}
            texts.append(format_job(job.title, take_turns(loads, options.rounds)))
    publish("\n\n".join(texts), options.page, name_section(options))
    publish_headlines(options)


if __name__ == "__main__":
    main()
