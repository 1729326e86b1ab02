"""Packages the client alone, as `dynamo_client`. Its source is in the node's tree."""

from runpy import run_path

from setuptools import setup

SHARED = ("api", "client", "common", "text")
"""The packages of `dynamo` that the client needs. They import each other by relative names."""

setup(
    name="dynamo-client",
    version=run_path("../dynamo/__init__.py")["__version__"],
    description="The Python client for dynamo, a leaderless object store",
    license="MIT",
    packages=["dynamo_client", *(f"dynamo_client.{name}" for name in SHARED)],
    package_dir={f"dynamo_client.{name}": f"../dynamo/{name}" for name in SHARED},
    package_data={"dynamo_client": ["py.typed"]},
    python_requires=">=3.15",
    install_requires=["blake3>=1.0.11,<2", "msgspec>=0.22,<0.24", "urllib3>=2.2,<3"],
)
