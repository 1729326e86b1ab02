"""Packages the node: the `dynamo` tree and the `twistd dynamo` plugin."""

from pathlib import Path
from runpy import run_path

from setuptools import find_packages, setup

IMAGE = ["dumb-init>=1.2.5,<2; sys_platform == 'linux' and platform_machine in 'x86_64 aarch64'"]
"""Process 1 of the container image."""

setup(
    # Another project has the name `dynamo` on PyPI. The package to import is still `dynamo`.
    name="dynamo-node",
    version=run_path("dynamo/__init__.py")["__version__"],
    description="A leaderless, S3-compatible object store run by twistd",
    long_description=Path("README.md").read_text(encoding="utf-8"),
    long_description_content_type="text/markdown",
    license="MIT",
    packages=[*find_packages(include=["dynamo", "dynamo.*"]), "twisted.plugins"],
    package_data={
        "dynamo": ["py.typed"],
        "dynamo.features.console": ["static/*", "static/vendor/*"],
    },
    # pipx and uv put only this package's commands on the PATH, so it names that of Twisted too.
    entry_points={
        "console_scripts": ["dynamo=dynamo.cli:main", "twistd=twisted.scripts.twistd:run"]
    },
    python_requires=">=3.15",
    # An upper bound is the next release that may change names which the node uses. Twisted and
    # the libraries for certificates have none, so that their security fixes can be installed.
    install_requires=[
        "twisted>=25.5",
        "klein>=24.8,<25",
        "werkzeug>=3.0.6,<4",
        "treq>=26.7,<27",
        "txaio>=23.6.1,<27",
        "lmdb>=3.1,<4",
        "msgspec>=0.22,<0.24",
        "httptools>=0.9,<0.10",
        # Others read for minutes on a short header.
        "multipart>=1.2.2,!=1.3.0,<3",
        "PyYAML>=6.0.4,<7",
        "blake3>=1.0.11,<2",
        "prometheus-client>=0.21,<1",
        "attrs>=26.2,<27",
        "hyperlink>=21.0,<22",
        "zope.interface>=8.7,<9",
        "cryptography>=45.0.7",
        "pyOpenSSL>=25.2",
        "service-identity>=24.1",
        "PyJWT>=2.16,<3",
        # Parity by ISA-L. Where it has no wheel, plain Python computes the same.
        "pyeclib>=1.8,<2; sys_platform == 'linux' and platform_machine in 'x86_64 aarch64'",
        "urllib3>=2.2,<3",
        "click>=8.2,<9",
        "rich>=13.9,<16",
        # Checksums of chunks and of S3: CRC32C, CRC64NVME and xxHash.
        "awscrt>=0.31.2,<1",
    ],
    extras_require={
        "image": IMAGE,
        "docs": ["sphinx>=9.0", "myst-parser>=5.0", "furo>=2025.12.19"],
        # `make mutations` imports the table of operators, which may move in any version.
        "mutations": ["mutmut>=3.10,<3.11", "libcst>=1.8"],
        "dev": [
            # The simulator's progress bar.
            "tqdm>=4.66",
            # `make constraints` pins only what is installed.
            *IMAGE,
            "pytest>=8.3",
            "pytest-twisted>=1.14.3",
            "pytest-xdist>=3.8",
            # Other versions draw other examples, and `make test` must be the same everywhere.
            "hypothesis>=6.179.0,<6.179.1",
            "import-linter>=2.1",
            "mypy>=1.13",
            "mypy-zope>=1.0.8",
            # The example that makes thumbnails needs it.
            "pillow>=10",
            "ruff>=0.8",
            # The README's example for S3 needs it.
            "boto3>=1.36",
            # It checks a node against `/openapi.json`. Other versions send other requests.
            "schemathesis>=4.32.5,<4.33",
            # It builds the package that a test installs.
            "setuptools>=70.1",
            "types-PyYAML",
            # The tests drive Firefox with it.
            "websockets>=15",
        ],
    },
)
