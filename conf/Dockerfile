# Build it in the top folder: docker build -t respkv -f conf/Dockerfile .
FROM python:3.11-slim
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/*
COPY pyproject.toml LICENSE /opt/respkv/
COPY tools/wheel_hook.py /opt/respkv/tools/
COPY tools/pins/respkv.txt /opt/respkv/tools/pins/
# For `respkv conf`. They are named one by one, because conf/ may hold your secrets too.
COPY conf/respkv.conf conf/respkv.service conf/respkv@.service conf/grafana.json conf/alerts.yml /opt/respkv/conf/
COPY conf/Dockerfile conf/compose.yaml conf/kubernetes.yaml /opt/respkv/conf/
COPY conf/helm /opt/respkv/conf/helm
COPY respkv /opt/respkv/respkv
# The lock names the version of every package. As variables, the constraints also apply to the build tools.
RUN PIP_CONSTRAINT=/opt/respkv/tools/pins/respkv.txt PIP_BUILD_CONSTRAINT=/opt/respkv/tools/pins/respkv.txt \
    pip install --no-cache-dir "/opt/respkv[compile,console,s3]" && respkv compile
# For `respkv status` and the like.
ENV RESPKV_PORT=6379
# Clients, other nodes, and `respkv metrics`.
EXPOSE 6379 16379 9121
VOLUME /data
ENTRYPOINT ["respkv"]
