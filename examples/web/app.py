"""A web application that keeps its files in the store. See docs/guides/web-application.md."""

import os
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated
from urllib.parse import quote

from anyio import from_thread
from fastapi import Depends, FastAPI, Header, HTTPException, Request, Response
from fastapi.responses import FileResponse, RedirectResponse, StreamingResponse
from fastapi.security import HTTPBasic, HTTPBasicCredentials
from starlette.background import BackgroundTask
from starlette.requests import ClientDisconnect

from dynamo.client import Client, NotFound

BUCKET = "media"
MAX_BYTES = 2 * 1024**3
UPLOAD_S = 6 * 3600  # MAX_BYTES at 1 Mbit/s, in case a proxy holds the upload until it is complete
PASSWORD = os.environ["APP_PASSWORD"]
PUBLIC_URL = os.environ.get("STORE_PUBLIC_URL")

# The client blocks, so the handlers are plain functions, which FastAPI runs in threads.
store = Client(key=f"web.{os.environ['APP_SECRET']}")


def check_login(login: Annotated[HTTPBasicCredentials, Depends(HTTPBasic())]) -> None:
    """Replace this with the login of your application."""
    if not secrets.compare_digest(login.password.encode(), PASSWORD.encode()):
        raise HTTPException(401, headers={"WWW-Authenticate": "Basic"})


app = FastAPI(dependencies=[Depends(check_login)])


@app.exception_handler(NotFound)
def report_missing_file(request: Request, error: NotFound) -> Response:
    return Response("There is no such file.", 404)


@app.get("/")
def show_page() -> Response:
    return FileResponse(Path(__file__).with_name("index.html"))


@app.get("/files")
def list_files() -> list[str]:
    return [file.key for file in store.list(BUCKET)]


@app.post("/upload-links/{name}")
def create_upload_link(name: str, content_type: str) -> str:
    """Let the browser send one file directly to the store."""
    return store.presign(
        BUCKET,
        name,
        method="PUT",
        seconds=UPLOAD_S,
        content_type=content_type,
        max_bytes=MAX_BYTES,
        public_url=PUBLIC_URL,
    )


@app.get("/videos/{name}")
def play_video(name: str) -> Response:
    """Send the player to the store, which serves the byte ranges for seeking."""
    return RedirectResponse(store.presign(BUCKET, name, seconds=4 * 3600, public_url=PUBLIC_URL))


@app.get("/files/{name}")
def download_file(name: str) -> Response:
    """Pass a file on, so that the visitor gets no link that works without the login."""
    file = store.open(BUCKET, name)
    headers = {
        "Content-Type": file.content_type,
        "Content-Length": str(file.size),
        "ETag": f'"{file.etag}"',
        "Cache-Control": "private, no-cache",
        # As an attachment, an uploaded page cannot run scripts in this application's origin.
        "Content-Disposition": f"attachment; filename*=UTF-8''{quote(name)}",
    }
    return StreamingResponse(file.blocks(), headers=headers, background=BackgroundTask(file.close))


@app.put("/files/{name}", status_code=204)
def upload_file(name: str, request: Request, content_length: Annotated[int, Header()]) -> None:
    """Store the body while it arrives. If it is incomplete, nothing is stored."""
    if content_length > MAX_BYTES:
        raise HTTPException(413)
    content_type = request.headers.get("Content-Type")
    store.put(BUCKET, name, read_body(request), length=content_length, content_type=content_type)


def read_body(request: Request) -> Iterator[bytes]:
    """Fetch the blocks of a body from the event loop."""
    blocks = request.stream()
    try:
        while block := from_thread.run(blocks.__anext__):
            yield block
    except ClientDisconnect:
        raise HTTPException(400, "The upload was interrupted.") from None
