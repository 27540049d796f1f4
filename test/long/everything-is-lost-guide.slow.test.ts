import { once } from 'node:events';
import { rmSync, writeFileSync } from 'node:fs';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { join } from 'node:path';

import pg from 'pg';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { S3_KEYS, type S3TestServer, startS3TestServer } from '../../packages/archive/test/s3-server.ts';
import { findCodeBlock } from '../machines/doc-commands.ts';
import { createDocRunner, describeOnMachines, RELAXED_FAILOVER_YAML } from '../machines/doc-runner.ts';
import { expectSuccess } from '../support/program.ts';
import { until } from '../support/wait.ts';

const PAGE = 'everything-is-lost.md';
const RULES = 'host all intern all reject\nhost all all all scram-sha-256\n';

/** Loses three machines and the one that has their secrets, and follows docs/operating/everything-is-lost.md. */
describeOnMachines('the guide for a total loss', ['micromamba', 'age-keygen'], () => {
  const reader = createDocRunner();
  const { network, trusted, type, typeOn, operate, query, queryOn, whenHealthy, whenStatus } = reader;
  const sockets = new Set<Socket>();
  let s3: S3TestServer;
  let [a, b, c] = [1, 2, 3];
  /** Makes the bucket, which listens on loopback, reachable from the machines. */
  const relay = createServer(socket => {
    const target = connect(Number(new URL(new URL(s3.address('')).searchParams.get('endpoint')!).port), '127.0.0.1');
    for (const each of [socket, target]) sockets.add(each.on('error', () => [socket.destroy(), target.destroy()]));
    socket.pipe(target).pipe(socket);
  });

  /** Writes the machines' files with the guide's commands, after `adapt`, and starts the machines. */
  async function followGuide(adapt = (commands: string): string => commands): Promise<void> {
    await reader.follow('1. Install', [...reader.machines.values()]);
    const { address, port } = relay.address() as AddressInfo;
    const options = `?endpoint=http://${address}:${port}&path-style=true&region=us-east-1`;
    const commands = adapt(findCodeBlock(PAGE, 'understudy init')).replaceAll(/s3:[\w/-]+/g, url => url + options);
    expectSuccess(await type(commands));
    for (const n of [a, b, c]) reader.edit(n, RELAXED_FAILOVER_YAML);
    expectSuccess(await type(reader.inSection('2. Write the files')[1]!.commands));
    await Promise.all([a, b, c].map(n => typeOn(n, findCodeBlock(PAGE, 'machine join'))));
  }

  async function replaceMachines(): Promise<void> {
    for (const n of [a, b, c]) reader.destroy(n);
    rmSync(join(trusted, 'understudy-machines'), { recursive: true });
    [a, b, c] = [a + 3, b + 3, c + 3];
    for (const [i, n] of [a, b, c].entries()) reader.successors.set(i + 1, n);
    await Promise.all([a, b, c].map(reader.boot));
  }

  const withoutRestore = (commands: string): string => commands.replace(/--from \S+/, '').replace('shop-2', 'shop');

  async function describeCluster(): Promise<readonly string[]> {
    const intern = new pg.Client({ host: network.address(b), user: 'intern', password: 'pw', database: 'postgres' });
    return [
      await queryOn(b, "select current_setting('timezone'), current_setting('lock_timeout')"),
      await intern.connect().then(
        () => intern.end().then(() => 'admitted'),
        ({ code }: pg.DatabaseError) => code!,
      ),
      await operate(b, 'config access get'),
      await operate(b, 'config get'),
    ];
  }

  beforeAll(async () => {
    [s3] = await Promise.all([startS3TestServer(join(network.directory, 's3')), reader.begin([a, b, c])]);
    await once(relay.listen(0, network.addApplication(40).address), 'listening');
    expectSuccess(await type('age-keygen -o backups.key'));
    const { accessKey, secretKey } = S3_KEYS;
    writeFileSync(join(trusted, 's3.env'), `AWS_ACCESS_KEY_ID=${accessKey}\nAWS_SECRET_ACCESS_KEY=${secretKey}\n`);
  }, 300_000);
  afterAll(async () => {
    relay.close();
    for (const socket of sockets) socket.destroy();
    await s3?.close();
    await network.remove();
  });

  it('G12: the key and the guide bring back rows, rules and settings from an encrypted bucket', async () => {
    await followGuide(withoutRestore);
    await whenHealthy(a);
    await whenStatus(a, 'a base backup', ({ archive }) => archive?.oldestAtMs != null);
    await queryOn(a, "create role intern login password 'pw'");
    await query(a, 'create table ledger (n int)');
    await typeOn(a, `printf '${RULES}' > /tmp/rules.conf`);
    await operate(a, 'config access set /tmp/rules.conf');
    for (const setting of ['timezone Asia/Tokyo', 'whenAlone block', 'proxy.poolSize 17'])
      await operate(a, `config set ${setting}`);
    await operate(a, 'switchover --yes');
    await whenHealthy(a);
    await operate(a, 'config set lock_timeout 7s');
    const before = await describeCluster();
    expect(before.slice(0, 3)).toEqual(['Asia/Tokyo|7s', '28000', RULES]);

    const acknowledgedAtMs: number[] = [];
    // The writer ends with an error, or waits for ever for a machine that is gone.
    const proxy = c;
    void (async () => {
      for (let n = 0; ; n++) {
        await query(proxy, `insert into ledger values (${n})`);
        acknowledgedAtMs.push(Date.now());
      }
    })().catch(() => undefined);
    await until('the first rows', () => acknowledgedAtMs.length > 10);
    const { archive } = await whenStatus(a, 'rows in the archive', s => s.archive!.newestAtMs! > acknowledgedAtMs[10]!);
    await replaceMachines();

    await followGuide(withoutRestore);
    await until('advice in the log', async () =>
      /understudy init --from/.test(await typeOn(a, 'journalctl -u understudy-member --no-pager')),
    );
    await replaceMachines();

    await followGuide();
    await whenHealthy(a);
    expect(await describeCluster()).toEqual(before);
    const [count, next] = (await queryOn(a, 'select count(*), max(n) + 1 from ledger')).split('|').map(Number);
    expect(count).toBe(next);
    expect(count).toBeGreaterThanOrEqual(acknowledgedAtMs.filter(atMs => atMs <= archive!.newestAtMs!).length);
    await query(a, 'insert into ledger values (-1)');
    await whenStatus(a, 'a backup in the new archive', s => s.archive?.oldestAtMs != null);
  }, 600_000);
});
