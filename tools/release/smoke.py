"""Starts a node of a wheel or an image, stores a file through S3, and reads it back.

The workflow runs this without an installation, so it imports only the standard library.
"""

import argparse
import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from tools.release.project import ReleaseError, run

FILE_BYTES = 5_000_000
START_TIMEOUT_S = 120
SECRET = "only-for-the-smoke-test"
SETTINGS = {
    "DYNAMO_BOOTSTRAP_KEY_ID": "smoke",
    "DYNAMO_BOOTSTRAP_KEY_SECRET": SECRET,
    "DYNAMO_BOOTSTRAP_BUCKETS": "smoke",
    "DYNAMO_TLS_REQUIRED": "false",
}
CURL = (
    *("curl", "--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "60"),
    *("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"smoke:{SECRET}"),
    *("--header", "x-amz-content-sha256:UNSIGNED-PAYLOAD"),
)


def store_and_read(address: str, folder: Path) -> None:
    """Wait for the node's bucket. Raise `ReleaseError` unless a file comes back unchanged."""
    bucket = f"http://{address}/smoke"
    retries = ("--retry", str(START_TIMEOUT_S), "--retry-delay", "1", "--retry-all-errors")
    run([*CURL, *retries, bucket], folder)
    content = os.urandom(FILE_BYTES)
    (folder / "sent").write_bytes(content)
    run([*CURL, "--upload-file", "sent", f"{bucket}/file"], folder)
    run([*CURL, "--output", "received", f"{bucket}/file"], folder)
    if (folder / "received").read_bytes() != content:
        raise ReleaseError("The node returned a file that differs from the upload.")


def find_free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        servers = [
            stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)
        ]
        return [f"127.0.0.1:{server.getsockname()[1]}" for server in servers]


def check_installation(twistd: Path, folder: Path) -> None:
    """Test the node of this `twistd`, with its data in `folder`."""
    api, cluster, s3 = find_free_addresses(3)
    (folder / "node.yaml").write_text(
        f"listen: {{api: {api}, cluster: {cluster}, s3: {s3}}}\naccess: local\n"
    )
    command = [str(twistd), "-n", "dynamo", "--conf", "node.yaml"]
    log = folder / "node.log"
    with log.open("w") as output:
        node = subprocess.Popen(command, cwd=folder, env=SETTINGS, stdout=output, stderr=output)
    try:
        store_and_read(s3, folder)
    except ReleaseError as error:
        raise ReleaseError(f"{error}\nThe node's log:\n{log.read_text()}") from None
    finally:
        node.kill()
        node.wait()


def check_image(image: str, folder: Path) -> None:
    """Test a local image, with its own command, user and configuration."""
    (s3,) = find_free_addresses(1)
    options = [f"--env={name}={value}" for name, value in SETTINGS.items()]
    options += ["--detach", "--pull=never", f"--publish={s3}:9001"]
    container = run(["docker", "run", *options, image], folder).strip()
    try:
        store_and_read(s3, folder)
    except ReleaseError:
        subprocess.run(["docker", "logs", container], check=False)
        raise
    finally:
        run(["docker", "rm", "--force", "--volumes", container], folder)


def main() -> None:
    parser = argparse.ArgumentParser(description="Store and read a file through an image.")
    parser.add_argument("image", help="the name of a local image")
    image = parser.parse_args().image
    try:
        with TemporaryDirectory(prefix="dynamo-smoke-") as folder:
            check_image(image, Path(folder))
    except ReleaseError as error:
        sys.exit(f"{image} failed the test. Do not publish it.\n{error}")
    print(f"A file was stored through {image} and read back.")


if __name__ == "__main__":
    main()
