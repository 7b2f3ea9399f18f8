# Build it in the top folder: docker build -t respkv -f conf/Dockerfile .
FROM python:3.14-slim AS build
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
# The wheel of lupa includes 16 MB of its sources.
RUN mkdir -p /usr/local/respkv-compiled && pip uninstall -y -q mypy mypy-extensions ast-serialize pathspec setuptools pip \
    && rm -f /usr/local/lib/python3.14/site-packages/lupa/*.c

FROM python:3.14-slim
# The user is that of the Helm chart. Any other may write to /data too, for `docker run --user`.
RUN apt-get update && apt-get install -y --no-install-recommends redis-tools && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 1000 --no-create-home respkv \
    && install -d -o respkv -g respkv -m 1777 /data && install -d -o respkv -g respkv /etc/respkv \
    && printf '#!/bin/sh\nexec respkv redis-server "$@"\n' > /usr/local/bin/redis-server \
    && chmod 755 /usr/local/bin/redis-server
COPY --from=build /usr/local/lib/python3.14/site-packages /usr/local/lib/python3.14/site-packages
COPY --from=build /usr/local/respkv-compiled /usr/local/respkv-compiled
COPY --from=build /usr/local/bin/respkv /usr/local/bin/
LABEL org.opencontainers.image.title=respkv \
    org.opencontainers.image.description="A Redis-protocol server cluster that keeps its data the way Amazon's Dynamo does" \
    org.opencontainers.image.version=0.11.0 \
    org.opencontainers.image.licenses=MIT
# The first is for `respkv status` and the like. With the second, a node has the default `dir /data`, listens on all
# addresses, and becomes the user respkv. There is no USER, because only root can take over the volume of an older image.
ENV RESPKV_PORT=6379 RESPKV_IMAGE_VOLUME=/data
# Clients, other nodes, and `respkv metrics`.
EXPOSE 6379 16379 9121
VOLUME /data
# A node rewrites this file while it serves. Other commands have none.
HEALTHCHECK --interval=5s --start-period=10m \
    CMD [ ! -e /dev/shm/respkv-health ] || find /dev/shm/respkv-health -size +0 -mmin -2 | grep -q .
ENTRYPOINT ["respkv"]
CMD ["server"]
