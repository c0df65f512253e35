# Three registry servers; see docs/containers.md. They use neither a secret nor access control.
name: catalog

x-server: &server
  build: {context: ../../.., dockerfile: apps/agent/deploy/catalog.Containerfile}
  restart: unless-stopped
  networks:
    default:
      aliases: [catalog-servers]   # one name that resolves to all three containers
  entrypoint:
    - catalog
    - agent
    - --server
    - --bootstrap-expect=3
    - --cluster=compose
    - --join=catalog-servers:8300
    - --join-timeout=300
    - --insecure
    - --data-dir=/var/lib/catalog/data

services:
  s1:
    <<: *server
    command: ["--name=s1", "--bind=s1:8300", "--http=s1:8500"]
    environment: {CATALOG_AGENT: "s1:8300"}
    volumes: ["s1:/var/lib/catalog"]
    ports: ["127.0.0.1:8500:8500"]
  s2:
    <<: *server
    command: ["--name=s2", "--bind=s2:8300", "--http=s2:8500"]
    environment: {CATALOG_AGENT: "s2:8300"}
    volumes: ["s2:/var/lib/catalog"]
  s3:
    <<: *server
    command: ["--name=s3", "--bind=s3:8300", "--http=s3:8500"]
    environment: {CATALOG_AGENT: "s3:8300"}
    volumes: ["s3:/var/lib/catalog"]

volumes: {s1: {}, s2: {}, s3: {}}
