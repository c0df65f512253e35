# The `catalog` image for kubernetes.yaml and compose.yaml. Build it from the repository root:
#
#     docker build -f apps/agent/deploy/catalog.Containerfile -t catalog:local .

FROM docker.io/library/python:3.13-slim AS build
COPY pyproject.toml README.md LICENSE /build/
COPY src /build/src
COPY apps/balancer /build/apps/balancer
COPY apps/agent /build/apps/agent
RUN python -m venv /opt/catalog && /opt/catalog/bin/pip install --no-cache-dir /build /build/apps/balancer /build/apps/agent

FROM docker.io/library/python:3.13-slim
COPY --from=build /opt/catalog /opt/catalog
RUN useradd --uid 10001 catalog && install -d -o catalog /var/lib/catalog
USER 10001
ENV PATH=/opt/catalog/bin:$PATH PYTHONUNBUFFERED=1
EXPOSE 8300/tcp 8300/udp 8500/tcp
ENTRYPOINT ["catalog"]
