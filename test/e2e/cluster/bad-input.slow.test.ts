import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';

describe('bad input gets a clear error and changes nothing', () => {
  it('a directory with foreign content', async () => {
    const cluster = await TestCluster.prepare();
    mkdirSync(cluster.data);
    writeFileSync(join(cluster.data, 'thesis.txt'), 'years of work');
    const outcome = await cluster.up();
    expect([outcome.code, outcome.stderr]).toEqual([
      1,
      expect.stringContaining('does not contain an Understudy cluster'),
    ]);
    expect(readdirSync(cluster.data)).toEqual(['thesis.txt']);
    rmSync(cluster.parent, { recursive: true });
  });

  it('an explicitly given port that is in use', async () => {
    const cluster = await TestCluster.prepare();
    const portHolder = createServer();
    await new Promise<void>(resolve => portHolder.listen(cluster.port, '127.0.0.1', resolve));
    const outcome = await cluster.up();
    portHolder.close();
    expect([outcome.code, outcome.stderr]).toEqual([
      1,
      expect.stringContaining(`Port ${cluster.port} on 127.0.0.1 is already in use`),
    ]);
    rmSync(cluster.parent, { recursive: true });
  });

  it.each([
    ['--replicas', '16'],
    ['--replicas', '99'],
    ['--replicas', 'two'],
    ['--port', '70000'],
    ['--durability', 'maybe'],
    ['--replica', '2'],
  ])('the usage error %s %s', async (flag, value) => {
    const cluster = await TestCluster.prepare();
    const outcome = await cluster.up(flag, value);
    expect([outcome.code, outcome.stderr]).toEqual([2, expect.stringContaining(flag)]);
    expect(readdirSync(cluster.parent)).toEqual([]);
    rmSync(cluster.parent, { recursive: true });
  });

  it('an unknown setting in understudy.yaml, with a suggestion', async () => {
    const cluster = await TestCluster.prepare();
    writeFileSync(join(cluster.parent, 'understudy.yaml'), 'replcias: 2\n');
    const outcome = await cluster.up();
    expect([outcome.code, outcome.stderr]).toEqual([2, expect.stringMatching(/replcias[\s\S]*replicas/)]);
    rmSync(cluster.parent, { recursive: true });
  });

  it('commands without a cluster', async () => {
    const cluster = await TestCluster.prepare();
    for (const command of [['status'], ['url'], ['switchover'], ['events']]) {
      const outcome = await cluster.command(...command);
      expect([command[0], outcome.code === 0, outcome.stderr]).toEqual([
        command[0],
        false,
        expect.stringContaining('There is no cluster'),
      ]);
    }
    rmSync(cluster.parent, { recursive: true });
  });
});

describe('bad input to an existing cluster', () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await TestCluster.start({ replicas: 1 });
  });
  afterAll(() => cluster.destroy());

  it('a wrong password', async () => {
    const url = new URL(cluster.url);
    url.password = 'wrong';
    const client = new pg.Client({ connectionString: url.href });
    await expect(client.connect()).rejects.toMatchObject({ code: '28P01' });
  });

  it('garbage on the port gets an error or a closed connection, and clients are not affected', async () => {
    for (const garbage of [
      Buffer.from('GET / HTTP/1.1\r\nHost: x\r\n\r\n'),
      Buffer.alloc(64, 0xff),
      Buffer.from([0, 0, 0, 1, 2, 3]),
      Buffer.alloc(8),
    ]) {
      await new Promise<void>(resolve => {
        const socket = connect(cluster.port, '127.0.0.1', () => socket.write(garbage));
        socket.on('error', () => undefined);
        socket.on('data', () => undefined);
        socket.on('close', () => resolve());
      });
    }
    const client = cluster.client();
    await client.connect();
    expect((await client.query('select 1 as one')).rows).toEqual([{ one: 1 }]);
    await client.end();
  });

  it('a corrupted state file, an unknown schema version, and data from another PostgreSQL version', async () => {
    expect((await cluster.command('down')).code).toBe(0);
    const file = join(cluster.data, 'state.json');
    const good = readFileSync(file, 'utf8');
    for (const [bad, expectedMessage] of [
      ['{"revision": 7, "sta', 'cannot be read'],
      [good.replace('"schema": 1', '"schema": 2'), 'newer Understudy'],
      [good.replace(/"port": \d+/, '"port": 0'), 'cannot be read'],
    ] as const) {
      writeFileSync(file, bad);
      const outcome = await cluster.up();
      expect([outcome.code, outcome.stderr]).toEqual([1, expect.stringContaining(expectedMessage)]);
      expect(readFileSync(file, 'utf8')).toBe(bad);
    }
    writeFileSync(file, good);
    const version = join(cluster.data, 'members', 'n2', 'data', 'PG_VERSION');
    const major = readFileSync(version, 'utf8');
    writeFileSync(version, '12\n');
    const outcome = await cluster.up();
    expect([outcome.code, outcome.stderr]).toEqual([1, expect.stringContaining('PostgreSQL 12')]);
    writeFileSync(version, major);
    expect((await cluster.up()).code).toBe(0);
  });
});
