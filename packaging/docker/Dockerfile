# Understudy with its embedded PostgreSQL, built from the npm packages. Run from the repository root:
#   node scripts/pack.mjs understudy-packages
#   docker build -f packaging/docker/Dockerfile -t understudy .
FROM mambaorg/micromamba:2.3.2 AS tools
USER root
RUN micromamba create --yes --quiet --prefix /opt/postgresql --override-channels --channel conda-forge postgresql=18 \
 && rm -rf /opt/postgresql/include /opt/postgresql/share/terminfo /opt/postgresql/lib/*.a

FROM node:22-bookworm-slim
# PostgreSQL refuses to run as root, so everything in this image runs as the postgres user.
RUN groupadd --gid 999 postgres \
 && useradd --uid 999 --gid postgres --home-dir /var/lib/understudy --create-home postgres \
 && chmod 0755 /var/lib/understudy
# pg_dump and psql of the same major version, which the embedded build lacks.
COPY --from=tools /opt/postgresql/ /opt/postgresql/
RUN for tool in psql pg_dump pg_dumpall pg_restore pg_rewind; do ln -sf /opt/postgresql/bin/$tool /usr/local/bin/$tool; done
COPY understudy-packages/ /tmp/packages/
RUN npm install -g --no-audit --no-fund /tmp/packages/*.tgz \
 && rm -rf /tmp/packages /root/.npm
USER postgres
WORKDIR /etc/understudy
VOLUME /var/lib/understudy
EXPOSE 5432 5433 8008
STOPSIGNAL SIGTERM
ENTRYPOINT ["understudy"]
CMD ["--help"]
