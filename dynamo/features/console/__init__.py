"""The console: web pages for people, which use `/v1` like any client. It only adds routes.

`api` serves the files of `static/`, and `scripts` joins their scripts.
"""
