# Understudy with PostgreSQL and pgvector from conda-forge. Run from the repository root:
#   node scripts/pack.mjs understudy-packages
#   docker build -f packaging/docker/Dockerfile -t understudy .
FROM mambaorg/micromamba:2.3.2 AS postgresql
USER root
ARG POSTGRES_MAJOR=18
# More conda-forge packages, separated by spaces, such as postgis.
ARG EXTENSIONS=""
RUN micromamba create --yes --quiet --prefix /opt/postgresql --override-channels --channel conda-forge \
      postgresql=$POSTGRES_MAJOR pgvector $EXTENSIONS \
 && rm -rf /opt/postgresql/include /opt/postgresql/share/doc /opt/postgresql/share/man /opt/postgresql/lib/*.a

FROM node:26-bookworm-slim
# The account and its directories are those of the postgres image. etcd is for clusters on several machines.
# Dumps from that image name the locale en_US.UTF-8.
RUN groupadd --gid 999 postgres \
 && useradd --uid 999 --gid postgres --home-dir /var/lib/postgresql postgres \
 && install -d -o postgres -g postgres /var/lib/postgresql /var/lib/postgresql/data /var/lib/understudy \
 && apt-get update \
 && apt-get install --yes --no-install-recommends tini etcd-server locales \
 && echo 'en_US.UTF-8 UTF-8' >/etc/locale.gen \
 && locale-gen \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
COPY --from=postgresql /opt/postgresql/ /opt/postgresql/
ENV PATH=$PATH:/opt/postgresql/bin \
    UNDERSTUDY_PROVIDER=system \
    UNDERSTUDY_BIN_DIR=/opt/postgresql/bin \
    UNDERSTUDY_DATA=/var/lib/postgresql/data/understudy
WORKDIR /etc/understudy
EXPOSE 5432 5433 8008 8018
HEALTHCHECK --interval=10s --start-period=60s CMD ["healthcheck.sh"]
ENTRYPOINT ["tini", "--", "entrypoint.sh"]
COPY packaging/docker/*.sh /usr/local/bin/
COPY understudy-packages/ /tmp/packages/
# The optional dependencies are a second PostgreSQL.
RUN npm install --prefix /opt/understudy --omit=optional --no-audit --no-fund /tmp/packages/*.tgz \
 && ln -s /opt/understudy/node_modules/.bin/understudy /usr/local/bin/understudy \
 && rm -rf /tmp/packages /root/.npm
VOLUME /var/lib/postgresql
USER 999:999
