// Runs one scenario of the cutover test beside a writer, and judges the outcome: either the cutover is refused for a
// lasting obstacle, or the cluster has the source's rows and settings, and the application can write.

import assert from 'node:assert/strict';
import { statSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import pg from 'pg';
import { inspectLocalCluster } from '../../packages/server/src/cli/client/target.ts';
import { type ImportStatus, readImportStatus } from '../../packages/server/src/cluster-dir/import-status.ts';
import { Writer } from '../aged/writer.ts';
import { TestCluster } from '../support/cluster.ts';
import { expectSuccess, type ProcessResult, run as runProgram } from '../support/program.ts';
import { until } from '../support/wait.ts';
import { scheduleInterruption } from './interruption.ts';
import { isLockedOut, mayBeLost, mayBeRefused, type Scenario, type SourceEvent, type Stop } from './scenario.ts';
import { query, Source } from './source.ts';

const EXIT_REFUSED = 6;
/** A refusal must name its cause. */
const REASONS =
  /authentication failed|pg_hba|does not answer|diverged|removed WAL|lost the replication slot|does not carry|not currently accepting/;
const ROWS_SQL = 'select id from public.ledger order by id';
const SETTINGS_SQL = `select name || ' = ' || coalesce(current_setting(name, true), '')
  from unnest('{timezone,search_path,shop.region,datestyle}'::text[]) name`;

const STOP_SQL: Partial<Record<Stop, string>> = {
  'read-only-system': 'alter system set default_transaction_read_only = on',
  'read-only-database': 'alter database shop set default_transaction_read_only = on',
  'read-only-role': 'alter role app set default_transaction_read_only = on',
  'read-only-all-roles': 'alter role all set default_transaction_read_only = on',
  nologin: 'alter role app nologin',
  'limit-role': 'alter role app connection limit 0',
  'limit-database': 'alter database shop connection limit 0',
  'revoke-connect': 'revoke connect on database shop from public',
  'disallow-connections': 'alter database shop allow_connections false',
};

export type Outcome = { readonly kind: 'cutover' } | { readonly kind: 'refused'; readonly reason: string };

/** `bin` is the `understudy` command under test. Throws if the outcome is wrong, and then keeps the logs. */
export async function runScenario(scenario: Scenario, bin: string): Promise<Outcome> {
  const [source, cluster] = [await Source.prepare(), await TestCluster.prepare()];
  cluster.bin = bin;
  const run = new Run(scenario, source, cluster);
  try {
    const outcome = await run.perform().finally(() => run.stopWriter().then(() => source.close()));
    await rm(source.directory, { recursive: true });
    return outcome;
  } catch (error) {
    await runProgram('cp', ['-a', cluster.data, join(source.directory, 'cluster')]);
    throw new Error(`${(error as Error).message}\nlogs: ${source.directory}`, { cause: error });
  } finally {
    await cluster.destroy();
  }
}

class Run {
  readonly #scenario: Scenario;
  readonly #source: Source;
  readonly #cluster: TestCluster;
  readonly #pool: pg.Pool;
  readonly #writer: Writer;
  readonly #past: SourceEvent[] = [];
  #appPassword = 'first';

  constructor(scenario: Scenario, source: Source, cluster: TestCluster) {
    this.#scenario = scenario;
    this.#source = source;
    this.#cluster = cluster;
    this.#pool = new pg.Pool({ ...this.#appLogin(source.port), max: 1 }).on('error', () => undefined);
    this.#writer = new Writer(this.#pool, 'public.ledger');
  }

  async perform(): Promise<Outcome> {
    const { events, stop, hasDryRun, hasLateKill } = this.#scenario;
    await this.#startCopy();
    for (const event of events) {
      await this.#apply(event);
      this.#past.push(event);
      await this.#waitForWrites();
    }
    const settings = await query(this.#appLogin(this.#source.port), SETTINGS_SQL);
    await this.#waitForCopy();
    await this.#source.sql('shop', 'insert into cache select generate_series(1, 1000)');
    await this.#stopApplication();
    if (this.#scenario.isSwitchedOff) this.#source.setLink('silent');
    if (hasLateKill) await this.#apply('kill-import');
    if (this.#scenario.hasForgottenWriter) await this.#tryBesideForgottenWriter();
    const dryRun = hasDryRun ? await this.#finishImport('--dry-run') : null;
    const result = await this.#cutOver();
    const output = result.stderr + result.stdout;
    if (dryRun) assert.equal(dryRun.code, result.code, `the dry run disagrees: ${dryRun.stderr}${output}`);
    if (result.code === EXIT_REFUSED) {
      assert(mayBeRefused(this.#scenario), `refused without a lasting obstacle: ${output}`);
      const reason = result.stderr.split('\n').findLast(line => REASONS.test(line));
      assert(reason, `refused without a reason: ${output}`);
      return { kind: 'refused', reason };
    }
    expectSuccess(result);
    if (stop === 'shutdown') await this.#source.start();
    await this.#checkCluster(output, settings);
    await this.#checkUnloggedTable(output);
    return { kind: 'cutover' };
  }

  async stopWriter(): Promise<void> {
    await this.#writer.stop();
    if (!this.#pool.ending) await this.#pool.end();
  }

  async #startCopy(): Promise<void> {
    await this.#source.create();
    await this.#source.sql(
      'postgres',
      `create role copier login password 'first' ${this.#scenario.isSuperuser ? 'superuser' : 'replication in role pg_monitor'}`,
      "create role app login password 'first'",
      'create database shop',
    );
    await this.#source.sql(
      'shop',
      'create table ledger (id int primary key, label text)',
      'grant all on ledger to app',
      'create unlogged table cache (id int)',
      // The import lifts this while it loads the table.
      'alter table cache owner to app, force row level security',
      'grant select on cache to copier',
    );
    this.#writer.start();
    const from = `postgres://copier:first@127.0.0.1:${this.#source.linkPort}/postgres`;
    const version = this.#scenario.method === 'physical' ? ['system'] : ['embedded', '--postgres', '18'];
    // Only a superuser can read pg_hba.conf.
    const rules = this.#scenario.isSuperuser ? [] : ['--access-rules', 'none'];
    expectSuccess(
      await this.#cluster.up('--replicas', '0', '--from', from, '--follow', ...rules, '--provider', ...version),
    );
    await this.#waitForCopy();
  }

  async #apply(event: SourceEvent): Promise<unknown> {
    const source = this.#source;
    const n = this.#past.length + 1;
    switch (event) {
      case 'restart-fast':
      case 'restart-immediate':
        await source.stop(event === 'restart-fast' ? 'fast' : 'immediate');
        return await source.start();
      case 'failover':
        return await source.failOver(null);
      case 'failover-lagging':
        return await source.failOver(async () => {
          // The copy gets so far ahead that the new primary does not reach its position.
          await source.sql('postgres', "select pg_logical_emit_message(true, 'filler', repeat('x', 1000000))");
          await this.#waitForWrites();
          await this.#waitForCopy();
        });
      case 'rotate-password':
        return await source.sql('postgres', "alter role copier password 'rotated'");
      case 'reject-in-hba':
        return await source.reject('copier');
      case 'cut-link':
        return source.setLink('cut');
      case 'drop-packets':
        return source.setLink('silent');
      case 'repair':
        await source.sql('postgres', "alter role copier password 'first'");
        await source.reject(null);
        return source.setLink('up');
      case 'kill-import': {
        const killed = inspectLocalCluster(this.#cluster.data).supervisorPid!;
        process.kill(killed, 'SIGKILL');
        return await this.#waitForStatus('a new import', ({ pid, phase }) => pid !== killed && phase === 'following');
      }
      case 'change-app-password':
        this.#appPassword = `password ${n}`;
        return await source.sql('postgres', `alter role app password '${this.#appPassword}'`);
      case 'set-time-zone':
        await source.sql('postgres', `alter system set timezone = 'Etc/GMT+${n}'`);
        return await source.reload();
      case 'set-search-path':
        return await source.configure(`search_path = 'tenant${n}, public'`);
      case 'set-custom':
        return await source.configure(`shop.region = 'region ${n}'`);
      case 'set-for-database':
        return await source.sql('postgres', "alter database shop set datestyle = 'German'");
      default:
        return event satisfies never;
    }
  }

  /** The writer runs until the operator's measure is in force. */
  async #stopApplication(): Promise<void> {
    const { stop, events } = this.#scenario;
    const [source, sql] = [this.#source, STOP_SQL[stop]];
    if (stop === 'shutdown') {
      // The import polls the settings after each look at its slots, so a second look proves a complete poll.
      for (let looks = 0; looks < 2 && !isLockedOut(events); looks++) {
        const nowMs = Date.now();
        await this.#waitForStatus('a poll of the source', ({ slotsAtMs }) => slotsAtMs > nowMs);
      }
      await source.stop('fast');
    } else if (stop !== 'just-stop') {
      if (sql === undefined) await source.reject(isLockedOut(events) ? 'app,copier' : 'app');
      else await source.sql('postgres', sql).then(() => source.reload());
      await source.sql('postgres', "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'");
    }
    await this.stopWriter();
  }

  /** The writer overrides the operator's measure. Beside it, a dry run must pass, and a cutover must be refused. */
  async #tryBesideForgottenWriter(): Promise<void> {
    const insert = "insert into public.ledger select least(min(id), 0) - 1, 'forgotten' from public.ledger";
    const stop = new AbortController();
    const write = async (): Promise<void> => {
      while (!stop.signal.aborted) await this.#source.sql('shop', insert);
    };
    const request = async (): Promise<void> => {
      if (this.#scenario.hasDryRun) expectSuccess(await this.#finishImport('--dry-run'));
      const { code, stderr } = await this.#finishImport();
      assert.equal(code, EXIT_REFUSED, `a forgotten writer did not refuse the cutover: ${stderr}`);
      // After a restart of its source, a logical copy notices the writer while it compares the rows.
      assert.match(stderr, /the\s+database\s+shop|still being written to .*shop\.public\.ledger/);
    };
    await Promise.all([write(), request().finally(() => stop.abort())]);
  }

  /** After an interruption, the same command must finish the work with the same copy. */
  async #cutOver(): Promise<ProcessResult> {
    const { interruption } = this.#scenario;
    if (interruption === undefined) return await this.#finishImport();
    const { data } = this.#cluster;
    const identifyCopy = (): unknown =>
      ['data', 'data.unfinished']
        .map(name => statSync(join(data, 'members', 'n1', name, 'PG_VERSION'), { throwIfNoEntry: false })?.mtimeMs)
        .find(Boolean);
    const copy = identifyCopy();
    const end = scheduleInterruption(interruption, this.#source, data);
    let result = await this.#finishImport();
    const killed = end();
    if (result.code !== 0) {
      if (killed !== null)
        await until('a new supervisor', () => ![null, killed].includes(inspectLocalCluster(data).supervisorPid));
      const next = await this.#finishImport();
      result = { ...next, stderr: result.stderr + next.stderr };
    }
    assert.equal(identifyCopy(), copy, `the copy has started again: ${result.stderr}`);
    expectSuccess(result);
    return result;
  }

  /** The table may be empty only if the source could not be read, and the cutover must say so. */
  async #checkUnloggedTable(output: string): Promise<void> {
    const { stop, isSuperuser, interruption, events } = this.#scenario;
    const sql = `select array[(select count(*) from public.cache), relforcerowsecurity::int,
      (select count(*) from pg_roles where rolname ~ '^understudy_load')]::int[] from pg_class where relname = 'cache'`;
    const isReadable =
      !isLockedOut(events) &&
      !['shutdown', 'disallow-connections', ...(isSuperuser ? [] : ['limit-database', 'revoke-connect'])].includes(
        stop,
      ) &&
      ['kill', 'crash', undefined].includes(interruption?.fault);
    const count = !isReadable && /EMPTY here: (\S*cache|any)/.test(output) ? 0 : 1000;
    assert.deepEqual(await query(this.#appLogin(this.#cluster.port), sql), [[count, 1, 0]], output);
  }

  /** Confirms only what is true: that the source has stayed stopped since a shutdown that the copy could see. */
  async #finishImport(...flags: string[]): Promise<ProcessResult> {
    const { stop, events } = this.#scenario;
    const result = await this.#cluster.command('cluster', 'finish-import', ...flags);
    const isAsked = result.code === EXIT_REFUSED && (result.stderr + result.stdout).includes('--yes');
    if (!isAsked || stop !== 'shutdown' || isLockedOut(events)) return result;
    return await this.#cluster.command('cluster', 'finish-import', '--yes', ...flags);
  }

  async #checkCluster(output: string, settings: readonly unknown[]): Promise<void> {
    const connectionString = (await this.#cluster.command('url')).stdout.trim();
    const remedies = /To undo that here: (.*)\.$/m.exec(output)?.[1]?.split('; ') ?? [];
    const app = this.#appLogin(this.#cluster.port);
    // The application may arrive before the operator has run the remedies.
    await query(app, 'select').catch(() => undefined);
    await query({ connectionString }, ...remedies);
    const earlierRules = /config access set .*?(\S+)`/.exec(output)?.[1];
    if (earlierRules) expectSuccess(await this.#cluster.command('config', 'access', 'set', earlierRules));
    await this.#source.sql('postgres', 'alter database shop allow_connections true');
    const expected = await this.#source.sql('shop', ROWS_SQL);
    const rows = await query(app, ROWS_SQL);
    const lost = expected.filter(id => this.#writer.acknowledged.has(id as number) && !rows.includes(id));
    assert(lost.length === 0, `${lost.length} of ${expected.length} rows are lost: ${output}`);
    assert.deepEqual(rows, expected);
    assert.deepEqual(await query(app, SETTINGS_SQL), settings);
    await query(app, "insert into public.ledger values (0, 'after the cutover')");
  }

  #appLogin(port: number): pg.ClientConfig {
    return { host: '127.0.0.1', port, user: 'app', database: 'shop', password: () => this.#appPassword };
  }

  async #waitForWrites(): Promise<void> {
    const count = this.#writer.acknowledged.size + 3;
    await until('the writer commits', () => this.#writer.acknowledged.size >= count);
  }

  /** Waits until the copy has what the source has by now, unless an obstacle may prevent that. */
  async #waitForCopy(): Promise<void> {
    const { method } = this.#scenario;
    if (isLockedOut(this.#past) || mayBeLost(method, this.#past)) return;
    const [lsn] = await this.#source.sql('postgres', 'select pg_current_wal_flush_lsn()');
    const sql = `select bool_and(coalesce(replay_lsn >= '${lsn}', false))
      from pg_replication_slots left join pg_stat_replication on pid = active_pid where not temporary`;
    await until('the copy catches up', async () => (await this.#source.sql('postgres', sql))[0]);
  }

  async #waitForStatus(description: string, matches: (status: ImportStatus) => boolean): Promise<void> {
    const { paths } = inspectLocalCluster(this.#cluster.data);
    const poll = (): boolean => [readImportStatus(paths)].some(status => status !== null && matches(status));
    await until(description, poll, undefined, () => JSON.stringify(readImportStatus(paths)));
  }
}
