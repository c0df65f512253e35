# The `web` image for web.yaml. Build `catalog:local` first. Then, in the directory in which you
# saved the two programs of docs/tutorials/without-agents.md:
#
#     docker build -f CLONE/apps/agent/deploy/web.Containerfile -t web:local .

FROM catalog:local
USER root
RUN pip install --no-cache-dir fastapi uvicorn
USER 10001
WORKDIR /app
COPY web.py consumer.py ./
# Each container in web.yaml has its own command.
ENTRYPOINT []
