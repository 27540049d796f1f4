// Runs the commands of docs/operating/leaving.md on a Debian machine.

import { afterAll, beforeAll, expect, it } from 'vitest';
import { findCodeBlock } from '../machines/doc-commands.ts';
import { createDocRunner, describeOnMachines, RELAXED_FAILOVER_YAML } from '../machines/doc-runner.ts';
import { expectSuccess, run } from '../support/program.ts';
import { DEBIAN_BIN } from '../support/requirements.ts';

const block = (words: string): string => findCodeBlock('leaving.md', words);
const SETTINGS = `${RELAXED_FAILOVER_YAML}\npostgres: { max_connections: 123, work_mem: 5MB }\nbackups: { to: /opt/installed/archive }`;

describeOnMachines('the guide to leaving', [], () => {
  const reader = createDocRunner();
  const { typeOn } = reader;

  /** `select` are the commands that select the cluster, and `remove` those that stop it and delete its files. */
  async function leave(n: number, cluster: { select: string; secrets: string; source: string; remove: string }) {
    const asPostgres = (commands: string): Promise<string> =>
      typeOn(
        n,
        `cat > /tmp/commands <<'END'\nPATH=${DEBIAN_BIN}:$PATH\n${commands}\nEND\nsu - postgres -c 'bash -e /tmp/commands'`,
      );
    await typeOn(
      n,
      `${cluster.select}
      understudy config set work_mem 7MB
      understudy extension add pg_trgm
      echo 'host all all all scram-sha-256' | understudy config access set -
      psql "$(understudy url --role primary)" -c "CREATE ROLE app LOGIN PASSWORD 'own'; CREATE TABLE t (n int); GRANT ALL ON t TO app"
      psql "$(understudy url --role primary)" -c 'CREATE DATABASE closed' -c 'GRANT CONNECT ON DATABASE closed TO understudy_router'
      cd "$(psql "$(understudy url --role primary)" -Atc 'SHOW data_directory')"
      echo "app.local = 'user'" >> user.conf
      echo "app.inherited = 'source'" >> understudy-inherited.conf`,
    );
    const primary = (await typeOn(n, `${cluster.select}\nunderstudy url --role primary`)).trim();
    const { replication } = JSON.parse(await typeOn(n, `cat ${cluster.secrets}`));
    await asPostgres(
      [
        `export PGPASSWORD=${replication}`,
        ...[cluster.source, 'pg_basebackup', 'settings.conf', 'pg_ctl start'].map(block),
        `psql '${primary}' -c 'INSERT INTO t SELECT generate_series(1, 50000)'`,
        ...['pg_ctl promote', 'DROP ROLE'].map(block),
      ].join('\n'),
    );
    await typeOn(n, `${cluster.select}\n${cluster.remove}`);

    await asPostgres('rm -f *.crt *.key; pg_ctl restart -D plain --log plain.log');
    const asApp =
      await asPostgres(`psql -qAt postgresql://app:own@localhost:6543/postgres -c 'INSERT INTO t VALUES (0)' \
      -c 'SELECT count(*) FROM t' -c "SELECT similarity('a', 'a')" -c 'SHOW work_mem' -c 'SHOW max_connections' -c 'SHOW app.local' -c 'SHOW app.inherited' \
      -c 'SHOW wal_level' -c 'SHOW archive_mode' -c 'SELECT count(*) FROM pg_replication_slots'`);
    expect(asApp.trim().split('\n')).toEqual(['50001', '1', '7MB', '123', 'user', 'source', 'logical', 'off', '0']);
    const everything = await asPostgres(
      `ls plain; cat plain/pg_*.conf; pg_dumpall -s -p 6543; psql -p 6543 -Atc 'SELECT name, setting, sourcefile FROM pg_settings'`,
    );
    expect(everything.match(/.*understudy.*/gi)).toBeNull();
  }

  beforeAll(async () => {
    await reader.begin([1, 2, 3]);
    expectSuccess(await run('/usr/bin/install', ['-d', '-o', 'postgres', `${reader.layer}/archive`]));
    await reader.follow('1. Install', [...reader.machines.values()]);
  });
  afterAll(() => reader.network.remove());

  it('a cluster on one machine leaves a plain server with its data, settings and logins', async () => {
    const select = 'export UNDERSTUDY_DATA=/srv/cluster';
    await typeOn(
      3,
      `${select}; echo '${SETTINGS}' > understudy.yaml; understudy up --detach --provider system --replicas 1`,
    );
    await leave(3, {
      select,
      secrets: '/srv/cluster/secrets.json',
      source: 'host=127.0.0.1',
      remove: 'understudy destroy --yes; find /opt/installed/archive -mindepth 1 -delete',
    });
  });

  it('a cluster on several machines does too', async () => {
    const [write, copy] = reader.inSection('2. Write the files');
    expectSuccess(await reader.type(write!.commands));
    for (const n of [1, 2, 3]) reader.edit(n, SETTINGS);
    expectSuccess(await reader.type(copy!.commands));
    await reader.follow('3. Start', [...reader.machines.values()]);
    if ((await reader.whenHealthy(1)).primary !== 'n1') await reader.operate(1, 'switchover --yes --to n1');
    await reader.whenHealthy(1);
    await typeOn(1, 'install -o postgres -m 600 /etc/understudy/{ca.crt,machine.crt,machine.key} ~postgres');
    await leave(1, {
      select: `export UNDERSTUDY_URL=https://10.0.0.1:8008 UNDERSTUDY_CA=/etc/understudy/ca.crt UNDERSTUDY_TOKEN=${(await reader.secrets()).token}`,
      secrets: '/etc/understudy/secrets.json',
      source: 'sslcert',
      remove:
        'systemctl stop understudy-member; systemctl stop "understudy-*"; rm -r /etc/understudy /var/lib/understudy',
    });
  });
});
