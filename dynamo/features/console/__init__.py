"""The web console, an ordinary client of `/v1`. `api` serves `static/`; `scripts` bundles it."""
