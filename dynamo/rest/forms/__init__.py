"""The form API: HTML form requests with JSON responses such as `{"status": "Success", …}`.

    buckets     POST /create/bucket/, /delete/bucket/
    files       POST /create/file/, /update/file/, /delete/file/, /read/file/
    download    GET /file/{bucket}/{key}
    status      GET /status/

`fields` reads text fields and `upload` reads file uploads. Both use the parser in `multipart`.
"""
