"""The form API: requests are HTML forms, answers are JSON such as `{"status": "Success", …}`.

    buckets     POST /create/bucket/, /delete/bucket/
    files       POST /create/file/, /update/file/, /delete/file/, /read/file/
    download    GET /file/{bucket}/{key}
    status      GET /status/

`fields` reads the plain fields of a form, and `upload` a form with a file. `multipart` is the
parser below both.
"""
