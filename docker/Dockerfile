# One department's node. Build from the repository root:
#   docker build -f docker/Dockerfile -t concordat .
ARG BASE=python:3.14-slim-trixie

FROM ${BASE} AS build
WORKDIR /src
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
COPY docker/build.lock docker/requirements.lock docker/
RUN python3 -m venv /build \
    && /build/bin/pip install --no-deps --require-hashes --only-binary :all: -r docker/build.lock \
    && python3 -m venv /opt/concordat \
    && /opt/concordat/bin/pip install --no-deps --require-hashes --only-binary :all: -r docker/requirements.lock
COPY pyproject.toml README.md LICENSE ./
COPY ledger ledger
COPY consensus consensus
COPY contracts contracts
COPY common common
COPY audit audit
COPY node node
COPY cli cli
COPY client client
RUN /build/bin/pip wheel --no-deps --no-build-isolation --no-index --wheel-dir /wheels . \
    && /opt/concordat/bin/pip install --no-deps --no-index /wheels/*.whl \
    && /opt/concordat/bin/pip uninstall --yes pip

FROM ${BASE} AS node
LABEL org.opencontainers.image.title="Concordat node" \
      org.opencontainers.image.licenses="Apache-2.0"
RUN groupadd --gid 10001 concordat \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/concordat --create-home concordat \
    && install -d -o concordat -g concordat /mnt/backups
COPY --from=build /opt/concordat /opt/concordat
ENV PATH=/opt/concordat/bin:$PATH PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
USER 10001:10001
WORKDIR /var/lib/concordat
VOLUME /var/lib/concordat
EXPOSE 7400 8400
STOPSIGNAL SIGTERM
# Uses the address in node.toml. http.client ignores proxy variables that Docker may set.
HEALTHCHECK --interval=10s --timeout=3s --start-period=20s \
    CMD ["python3", "-c", "import http.client as c, ssl, tomllib; \
        http = tomllib.load(open('node.toml', 'rb')).get('http', {}); \
        address = http.get('listen', '127.0.0.1:8400').replace('[::]', '127.0.0.1'); \
        tls = {'context': ssl._create_unverified_context()} if http.get('tls_certificate') else {}; \
        node = (c.HTTPSConnection if tls else c.HTTPConnection)(address, timeout=2, **tls); \
        node.request('GET', '/healthz'); \
        exit(node.getresponse().status != 200)"]
# Process 1 would lose a stop that arrives while Python starts. A blocked signal stays pending.
ENTRYPOINT ["env", "--block-signal=TERM,INT", "concordat-node"]
CMD ["run", "--config", "/var/lib/concordat/node.toml"]

# For compose.yaml only. New volumes take the owner of these directories, and each node waits
# until node/admin/trial.py has filled its volume.
FROM node AS trial
USER 0:0
RUN install -d -o concordat -g concordat \
    /trial/registry /trial/service-desk /trial/tax-office /trial/shared
USER 10001:10001
ENTRYPOINT ["sh", "-c", "trap 'exit 0' TERM; \
    until [ -e /trial/shared/complete ]; do sleep 1; done; \
    exec env --block-signal=TERM,INT concordat-node \"$@\"", "sh"]
CMD ["run", "--log-level", "warning"]

# The last stage is the default target.
FROM node
