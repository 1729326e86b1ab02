# An image that runs one node. Docker and Podman both find this file:
#     docker build --tag dynamo-node .
# compose.yaml starts three nodes of it.

FROM python:3.15-slim AS build
WORKDIR /build
# The dependencies come first, so that a change of the code does not install them again.
COPY setup.py pyproject.toml constraints.txt LICENSE ./
COPY twisted twisted
COPY dynamo/__init__.py dynamo/
RUN python -m venv /opt/dynamo && touch README.md \
    && /opt/dynamo/bin/pip install --no-cache-dir --constraint constraints.txt . dumb-init
COPY README.md ./
COPY dynamo dynamo
RUN /opt/dynamo/bin/pip install --no-cache-dir --no-deps --force-reinstall .

FROM python:3.15-slim
COPY --from=build /opt/dynamo /opt/dynamo
COPY conf/container.yaml /etc/dynamo/node.yaml
# `dynamo login` writes into HOME, and with a read-only root only the volume is writable.
# _DYNAMO_CONTAINER enables the defaults of dynamo/config/container.py.
ENV PATH=/opt/dynamo/bin:$PATH HOME=/data _DYNAMO_CONTAINER=1
# Twisted writes its list of plugins here, because the node's user may not. A new volume takes the
# mode of its folder, so that any user can write to it. COPY keeps the modes of the clone, which
# depend on its umask.
RUN twistd --help > /dev/null && chmod -R u=rwX,go=rX /etc/dynamo \
    && install --directory --owner=1000 --group=1000 --mode=1777 /data /metadata /secrets
# The release workflow adds the version, the revision and the source.
LABEL org.opencontainers.image.title="dynamo-node" \
    org.opencontainers.image.description="A leaderless, S3-compatible object store" \
    org.opencontainers.image.licenses="MIT"
USER 1000:1000
VOLUME /data
EXPOSE 8001 9001 7001 7001/udp
# Podman needs `--format docker` for this. Its own format has no health check.
HEALTHCHECK --start-period=30s --timeout=5s CMD ["python", "-c", \
    "import os, urllib.request as r; address = os.environ.get('DYNAMO_LISTEN_API') or '127.0.0.1:8001'; r.build_opener(r.ProxyHandler({})).open(f'http://{address}/healthz', timeout=4)"]
# Linux discards a signal to process 1 until that has a handler, which takes Python seconds.
ENTRYPOINT ["dumb-init", "--single-child", "--"]
CMD ["twistd", "-n", "--pidfile=", "dynamo", "--conf", "/etc/dynamo/node.yaml"]
