import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  appendFileSync,
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { listServerProcesses } from '@understudy/os';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import type { ClusterEvent } from '../../../packages/core/src/cluster/events.ts';
import { parseLsn } from '../../../packages/core/src/cluster/lsn.ts';
import type { StatusDocument } from '../../../packages/server/src/api/types.ts';
import { createFetchWithCa } from '../../../packages/server/src/cli/client/https-fetch.ts';
import { primaryOf, UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { signalAll } from '../../support/freeze.ts';
import { auditLedger, LEDGER_TABLE, LedgerWriter } from '../../support/ledger.ts';
import { expectSuccess, type ProcessResult, run } from '../../support/program.ts';
import { DEBIAN_BIN, has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';
import { findSession } from '../proxy/activity.ts';

/** Debian's PostgreSQL. */

/**
 * Two machines as `understudy init` configures them, with all their certificates. Here each machine is a loopback
 * address.
 */
class TwoMachines {
  readonly directory: string = mkdtempSync(join(tmpdir(), 'understudy-services-'));
  readonly addresses: readonly [string, string];
  readonly #services = new Map<string, ChildProcess>();

  constructor() {
    // The PostgreSQL account must be able to traverse the directory.
    chmodSync(this.directory, 0o755);
    mkdirSync(join(this.directory, 'data'), { mode: 0o755 });
    const net = `127.${1 + (process.pid % 250)}.${Math.floor(process.pid / 250) % 250}`;
    this.addresses = [`${net}.1`, `${net}.2`];
  }

  /** Stands in for a network share that both machines mount. */
  get archive(): string {
    return join(this.directory, 'archive');
  }

  async init(...options: string[]): Promise<void> {
    const [first] = this.addresses;
    const layout = ['--etcd', first, '--members', this.addresses.join(','), '--proxies', first, '--provider', 'system'];
    const directories = ['--out', join(this.directory, 'machines'), '--data-dir', join(this.directory, 'data')];
    expect(await run(process.execPath, [UNDERSTUDY_BIN, 'init', ...layout, ...directories, ...options])).toMatchObject({
      code: 0,
    });
  }

  async start(): Promise<void> {
    const [first] = this.addresses;
    await this.init();
    for (const address of this.addresses)
      appendFileSync(
        join(this.#files(address), 'member.yaml'),
        `durability: async\nbinDir: ${DEBIAN_BIN}\nbackups: { to: ${this.archive} }\n`,
      );
    this.#spawn('etcd', first, 'etcd', ['--config-file', 'etcd.yaml']);
    this.#spawn('proxy', first, process.execPath, [UNDERSTUDY_BIN, 'proxy', '--config', 'proxy.yaml']);
    for (const member of ['n1', 'n2']) this.startMember(member);
    await this.whenStatus(
      'a healthy cluster',
      s => s.verdict === 'healthy' && s.members.length === 2 && s.endpoints.router.includes(first),
    );
  }

  startMember(member: string): void {
    this.#spawn(member, this.#addressOf(member), process.execPath, [
      UNDERSTUDY_BIN,
      'member',
      '--config',
      'member.yaml',
    ]);
  }

  /** Stops the member with SIGTERM, as its systemd unit does. Resolves to the exit code. */
  async stopMember(member: string): Promise<number | null> {
    const service = this.#services.get(member)!;
    service.kill('SIGTERM');
    await once(service, 'exit');
    return service.exitCode;
  }

  /**
   * Kills the member's service, agent and PostgreSQL at once. Only the member's own service reports the agent's PID.
   */
  async crash(id: string): Promise<void> {
    const { members } = await this.#getFrom<StatusDocument>(this.#addressOf(id), '/status');
    const agent = members.find(member => member.id === id)!.agentPid!;
    signalAll([this.#services.get(id)!.pid!, agent, ...(await this.postgresPids(id))], 'SIGKILL');
  }

  /** Runs `restore` or `fork` on the member's machine. */
  command(member: string, ...args: string[]): Promise<ProcessResult> {
    const config = join(this.#files(this.#addressOf(member)), 'member.yaml');
    return run(process.execPath, [UNDERSTUDY_BIN, ...args, '--config', config]);
  }

  async postgresPids(member: string): Promise<number[]> {
    return (await listServerProcesses(join(this.directory, 'data', member, 'members', member, 'data'))).map(
      ({ pid }) => pid,
    );
  }

  client(): pg.Client {
    const { superuser } = JSON.parse(readFileSync(join(this.directory, 'machines', 'ca', 'secrets.json'), 'utf8')) as {
      superuser: string;
    };
    const client = new pg.Client({
      host: this.addresses[0],
      port: 5432,
      user: 'postgres',
      password: superuser,
      database: 'postgres',
    });
    client.on('error', () => undefined);
    return client;
  }

  /** Returns the response of the first member that responds. */
  async get<T>(path: string): Promise<T> {
    return await Promise.any(this.addresses.map(address => this.#getFrom<T>(address, path)));
  }

  whenStatus(description: string, matches: (status: StatusDocument) => boolean): Promise<StatusDocument> {
    const poll = async (): Promise<StatusDocument | null> => {
      const status = await this.get<StatusDocument>('/status').catch(() => null);
      return status && matches(status) ? status : null;
    };
    return until(description, poll, 120_000);
  }

  async stop(): Promise<void> {
    const running = [...this.#services.values()].filter(
      ({ exitCode, signalCode }) => exitCode === null && signalCode === null,
    );
    for (const service of running) service.kill('SIGKILL');
    for (const member of ['n1', 'n2']) signalAll(await this.postgresPids(member), 'SIGKILL');
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
  }

  async #getFrom<T>(address: string, path: string): Promise<T> {
    const ca = readFileSync(join(this.#files(address), 'ca.crt'), 'utf8');
    const init = { headers: {}, signal: AbortSignal.timeout(5000) };
    const response = await createFetchWithCa(ca)(`https://${address}:8008${path}`, init);
    if (!response.ok) throw new Error(`${address} is not ready: ${await response.text()}`);
    return (await response.json()) as T;
  }

  #spawn(name: string, address: string, command: string, args: readonly string[]): void {
    const log = openSync(join(this.directory, `${name}.log`), 'a');
    this.#services.set(name, spawn(command, args, { cwd: this.#files(address), stdio: ['ignore', log, log] }));
  }

  #addressOf(member: string): string {
    return this.addresses[member === 'n1' ? 0 : 1];
  }

  #files(address: string): string {
    return join(this.directory, 'machines', address);
  }
}

const isPossible = process.platform === 'linux' && has('etcd', 'postgresql-15');

// Each test continues with the state that the previous test left.
describe.runIf(isPossible)('members as services, with durability async and TLS between them', () => {
  const machines = new TwoMachines();
  beforeAll(() => machines.start());
  afterAll(() => machines.stop());

  it('activity on one machine names and cancels the client of a router on another', async () => {
    const client = machines.client();
    await client.connect();
    onTestFinished(() => client.end());
    const statement = client.query('do $$begin perform pg_sleep(600); end$$').catch((error: unknown) => error);
    const command = (...args: string[]): Promise<ProcessResult> =>
      run(process.execPath, [UNDERSTUDY_BIN, ...args, '--data', join(machines.directory, 'data', 'n2')]);
    expectSuccess(await command('activity', 'cancel', (await findSession({ command }, client)).id));
    expect(await statement).toMatchObject({ code: '57014' });
  });

  it('a primary whose service is stopped hands over without losing a row, although commits do not wait for a replica', async () => {
    const before = await machines.whenStatus('a healthy cluster', s => s.verdict === 'healthy');
    expect(before.durability).toMatchObject({ mode: 'async', acks: 0, cohort: [] });
    const client = machines.client();
    await client.connect();
    await client.query(LEDGER_TABLE);
    const writer = new LedgerWriter(client, 1);
    writer.start();
    const { id } = primaryOf(before);
    expect(await machines.stopMember(id)).toBe(0);
    const after = await machines.whenStatus('another primary', s => s.primary !== id && s.verdict !== 'no-primary');
    expect(after.term).toBe(before.term + 1);
    await writer.stop();
    // Transactions that the server aborted during its shutdown are reported as rolled back.
    expect(writer.errors.filter(({ code }) => code !== '40001')).toEqual([]);
    expect(await auditLedger(client, [{ id: 1, acknowledged: writer.acknowledged }])).toEqual({
      lost: [],
      doubled: [],
    });
    await client.end();
    machines.startMember(id);
  });

  it('a secret rotation waits for a member that is down', async () => {
    const { members } = await machines.whenStatus('a healthy cluster', s => s.verdict === 'healthy');
    const { id } = members.find(({ role }) => role === 'replica')!;
    const lastEventMessage = async (kind: string): Promise<string | null> =>
      (await machines.get<{ events: ClusterEvent[] }>('/events?limit=1000')).events.findLast(
        event => event.kind === kind,
      )?.message ?? null;
    await machines.stopMember(id);
    await machines.init('--rotate');
    await until('all others', async () => (await lastEventMessage('secrets-waiting'))?.endsWith(`of ${id}.`));
    expect(await lastEventMessage('secrets-rotated')).toBeNull();
    machines.startMember(id);
    await until('the rotation', () => lastEventMessage('secrets-rotated'));
  });

  it('a former primary with diverged WAL rejoins by a rewind over TLS, not by a clone', async () => {
    const before = await machines.whenStatus('a healthy cluster', s => s.verdict === 'healthy');
    const old = primaryOf(before);
    const replica = before.members.find(({ role }) => role === 'replica')!;
    const client = machines.client();
    await client.connect();
    await client.query('create table notes(n int)');
    const { rows } = await client.query('/* understudy:primary */ select pg_current_wal_flush_lsn() as lsn');
    await machines.whenStatus(
      'the table on the replica',
      s => parseLsn(s.members.find(({ id }) => id === replica.id)?.replayLsn ?? '0/0') >= parseLsn(rows[0].lsn),
    );
    // From here on the replica receives no WAL.
    const receivers = (await machines.postgresPids(replica.id)).filter(pid =>
      processTitle(pid).includes('walreceiver'),
    );
    signalAll(receivers, 'SIGSTOP');
    await client.query('insert into notes select generate_series(1, 100)');
    await machines.crash(old.id);
    await machines.whenStatus(
      'the replica is the primary',
      s => s.primary === replica.id && s.verdict !== 'no-primary',
    );
    machines.startMember(old.id);
    await machines.whenStatus('the old primary follows', s => s.primary === replica.id && s.verdict === 'healthy');
    // A member's events reach the other members with a short delay.
    const repairs = await until('the repair events', async () => {
      const { events } = await machines.get<{ events: ClusterEvent[] }>('/events?limit=1000');
      const since = events.slice(events.findLastIndex(({ kind }) => kind === 'primary-elected'));
      const found = since.filter(({ kind }) => /^(wal-archived|rewind-finished|clone-)/.test(kind));
      return found.length >= 2 ? found : null;
    });
    expect(repairs.map(({ kind, member }) => [kind, member])).toEqual([
      ['wal-archived', old.id],
      ['rewind-finished', old.id],
    ]);
    await client.end().catch(() => undefined);
  });

  it('the current primary continues the archive', async () => {
    await machines.whenStatus('a base backup', s => s.archive?.oldestAtMs != null);
    const writer = machines.client();
    await writer.connect();
    await writer.query('alter table notes rename to former_notes');
    await writer.end();
    const now = Date.now();
    const { archive } = await machines.whenStatus(
      'all until now in the archive',
      s => (s.archive?.newestAtMs ?? 0) > now,
    );
    expect(archive).toMatchObject({ state: 'archiving', to: machines.archive });
    const { timeline } = primaryOf(await machines.get<StatusDocument>('/status'));
    expect(readdirSync(join(machines.archive, 'wal')).map(name => Number.parseInt(name, 16))).toContain(timeline);
  });

  const notes = async (client: pg.Client): Promise<unknown> =>
    (await client.query('select array_agg(n order by n) as notes from notes')).rows[0].notes;
  let beforeMistake = '';

  it("`fork` on a replica's machine starts a cluster with the earlier data", async () => {
    const client = machines.client();
    await client.connect();
    await client.query('create table notes as select 1 as n');
    beforeMistake = (await client.query('select clock_timestamp()::text as now')).rows[0].now;
    await client.query('insert into notes values (2)');
    await client.end();
    const { members } = await machines.whenStatus('a healthy cluster', s => s.verdict === 'healthy');
    const into = join(machines.directory, 'fork');
    const inFork = (...args: string[]) => run(process.execPath, [UNDERSTUDY_BIN, ...args, '--data', into]);
    onTestFinished(async () => void (await inFork('destroy', '--yes')));
    const { id } = members.find(({ role }) => role === 'replica')!;
    expectSuccess(await machines.command(id, 'fork', '--at', beforeMistake, '--into', into));
    const fork = new pg.Client((await inFork('url')).stdout.trim());
    await fork.connect();
    expect(await notes(fork).finally(() => fork.end())).toEqual([1]);
  });

  it("a table is extracted on a replica's machine", async () => {
    const { members } = await machines.whenStatus('a healthy cluster', s => s.verdict === 'healthy');
    const { id } = members.find(({ role }) => role === 'replica')!;
    const options = ['--database', 'postgres', '--table', 'notes', '--as', 'earlier_notes', '--at', beforeMistake];
    expectSuccess(await machines.command(id, 'backup', 'extract', ...options));
    const client = machines.client();
    await client.connect();
    expect((await client.query('table earlier_notes').finally(() => client.end())).rowCount).toBe(1);
  });

  it('a restore is completed by a service that was down, and a member that missed it cannot take over', async () => {
    const before = await machines.whenStatus('a healthy cluster', s => s.verdict === 'healthy');
    const [primary, replica] = [before.primary!, before.members.find(({ role }) => role === 'replica')!.id];
    const restore = (member: string) => machines.command(member, 'restore', '--to', beforeMistake, '--yes');
    expect(await restore(replica)).toMatchObject({ code: 6, stderr: expect.stringContaining('is not the primary') });
    await machines.crash(replica);
    await machines.crash(primary);
    expectSuccess(await restore(primary));
    machines.startMember(replica);
    const alone = await machines.whenStatus('an alarm', s => s.alarms.length > 0);
    expect(alone).toMatchObject({ verdict: 'no-primary', term: before.term + 1 });
    machines.startMember(primary);
    await machines.whenStatus('a healthy cluster', s => s.verdict === 'healthy' && s.primary === primary);
    const client = machines.client();
    await client.connect();
    expect(await notes(client).finally(() => client.end())).toEqual([1]);
  });

  it('a running cluster is restored under a connected client, keeps the previous data, and continues its archive', async () => {
    const [client, writer] = [machines.client(), machines.client()];
    await client.connect();
    await writer.connect();
    const writerError = new Promise<Error>(resolve => writer.once('error', resolve));
    await writer.query('insert into notes values (3)');
    expect(await notes(client)).toEqual([1, 3]);
    await writer.query('drop table notes');
    const { primary } = await machines.whenStatus('a healthy cluster', s => s.verdict === 'healthy');
    const result = await machines.command(primary!, 'restore', '--before', 'drop table notes', '--yes');
    expectSuccess(result);
    expect(existsSync(join(/before the restore is in (\S+)\. /.exec(result.stderr)![1]!, 'PG_VERSION'))).toBe(true);
    // The restore has undone an asynchronous commit of this session.
    expect((await writerError).message).toContain('commits that no standby may have');
    await client.query('insert into notes values (4)');
    expect(await notes(client)).toEqual([1, 3, 4]);
    const now = Date.now();
    await machines.whenStatus('all in the archive', s => s.verdict === 'healthy' && (s.archive?.newestAtMs ?? 0) > now);
    await machines.stopMember(primary!);
    await machines.whenStatus('another primary', s => s.primary !== primary && s.verdict !== 'no-primary');
    expect(await notes(client).finally(() => client.end())).toEqual([1, 3, 4]);
  });
});

/** Returns the title of a process, or an empty string if it has exited. */
function processTitle(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8');
  } catch {
    return '';
  }
}
