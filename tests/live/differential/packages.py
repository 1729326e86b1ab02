"""Records what the installation of one build requires."""

import json
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.live.differential.outcomes import Outcome
from tests.support.releases import run_python

_READ_SETUP = """
import json, runpy, sys, types

sys.modules["setuptools"] = types.SimpleNamespace(
    find_packages=lambda **options: [], setup=lambda **options: print(json.dumps(options))
)
runpy.run_path("setup.py")
"""


def read_packages(code: Path) -> dict[str, Outcome]:
    options = json.loads(run_python(code, "-c", _READ_SETUP))
    facts = {"python": [options["python_requires"]]}
    for requirement in map(Requirement, options["install_requires"]):
        facts.setdefault(canonicalize_name(requirement.name), []).append(str(requirement))
    return {"required packages": Outcome(True, 0, facts)}
