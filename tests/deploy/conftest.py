"""Machines that have the image of the working tree."""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path

import pytest

from tests.deploy.base_images import make_python_image
from tests.deploy.clone import check_out
from tests.deploy.machine import Machine
from tests.deploy.systemd import Server, boot_server
from tests.support.launcher import ROOT
from tests.support.prerequisites import require
from tests.support.releases import RELEASES, Release

IMAGES = "DEPLOY_IMAGES"
"""The variable with a folder that keeps images between runs. Empty it when a dependency changes."""


@pytest.fixture(scope="session")
def images(tmp_path_factory) -> Iterator[Path]:
    """Build the Dockerfile, and return the storage with the image `dynamo-node` and its base."""
    require("linux", "podman", "crun", "dpkg-query", "micromamba")
    if os.geteuid() != 0:
        pytest.skip("containers in namespaces of the test require root")
    kept_folder = os.environ.get(IMAGES)
    folder = Path(kept_folder).absolute() if kept_folder else tmp_path_factory.mktemp("images")
    with closing(Machine(folder)) as builder:
        make_python_image(builder, ROOT)
        builder.build_image("dynamo-node", check_out(builder))
    yield builder.storage
    if not kept_folder:
        shutil.rmtree(folder)


@pytest.fixture(scope="session")
def earlier_release(images) -> Release:
    """Build the image of the last release too, as `dynamo-node:VERSION`."""
    release = RELEASES[-1]
    with closing(Machine(images.parent)) as builder:
        make_python_image(builder, release.code)
        builder.build_image(f"dynamo-node:{release.name}", release.code)
    return release


@pytest.fixture
def new_machine(images, tmp_path_factory) -> Iterator[Callable[[], Machine]]:
    """Return a function that boots another machine."""
    folder = tmp_path_factory.mktemp("machines")
    numbers = count(1)
    with ExitStack() as machines:

        def boot() -> Machine:
            machine = Machine(folder / f"m{next(numbers)}", images)
            machines.callback(shutil.rmtree, machine.storage, ignore_errors=True)
            return machines.enter_context(closing(machine))

        yield boot


@pytest.fixture
def machine(new_machine) -> Machine:
    return new_machine()


@pytest.fixture
def server(machine: Machine) -> Iterator[Server]:
    with boot_server(machine) as server:
        yield server
