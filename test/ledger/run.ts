// Interrupts the writes of applications with each fault. Compares what an application was told with what is stored,
// and then checks that the application works again.

import { randomBytes } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { TestCluster } from '../support/cluster.ts';
import { freePort } from '../support/free-port.ts';
import { expectSuccess } from '../support/program.ts';
import { until } from '../support/wait.ts';
import { type Application, COMMITTED, compareRows, dependentToken, type Rows, type WrongRows } from './application.ts';
import type { Fault, Round } from './faults.ts';
import { type HeldRequest, Relay } from './relay.ts';
import { type Route, Servers } from './servers.ts';
import type { Writer } from './writers.ts';

const LATER_WRITES = 20;
/** More than a stack has threads, each of which may have a closed connection. */
const WARM_UP_WRITES = 5;
const DEFAULT_HOLD_TIMEOUT_MS = 30_000;

export interface LedgerOptions {
  readonly route: Route;
  readonly writers: readonly Writer[];
  readonly faults: readonly Fault[];
  /** Further settings of understudy.yaml. */
  readonly settings?: Readonly<Record<string, unknown>>;
  /** The command of another checkout. */
  readonly bin?: string | undefined;
}

/** One write that has met a fault. */
export interface LedgerEntry {
  readonly route: Route;
  readonly writer: Writer;
  readonly fault: Fault;
  /** The number of the round. */
  readonly index: number;
  /** The request that met the fault. */
  readonly request: string;
  /** See `Application`. */
  readonly outcome: string;
  /** How the stored rows contradict the outcome, or null. */
  readonly wrongRows: WrongRows | null;
  /** The failures among the writes that followed on the healthy cluster. */
  readonly laterErrors: readonly string[];
  /** True if a write in autocommit was lost, and the router has then refused the first of those, and none is stored. */
  readonly wereLaterWritesRefused: boolean;
  /** See `Relay`. These three end with the outcome. */
  readonly idleClosures: number;
  readonly errors: readonly string[];
  readonly transcript: readonly string[];
}

interface Participant {
  readonly writer: Writer;
  readonly role: string;
  readonly database: string;
  readonly relay: Relay;
  readonly application: Application;
  readonly countRows: (token: string) => Promise<Rows>;
  /** The rows of a write that nothing has disturbed. */
  readonly expectedRows: Rows;
}

interface Attempt {
  readonly participant: Participant;
  readonly token: string;
  readonly outcome: Promise<string>;
  readonly held?: HeldRequest;
}

const createToken = (): string => `token${randomBytes(8).toString('hex')}`;

function begin(participant: Participant, token = createToken()): Attempt {
  return { participant, token, outcome: participant.application.write(token) };
}

/** Returns no attempt if the write has no request with this index. */
async function hold(participant: Participant, index: number, deadConnections = 0): Promise<Attempt[]> {
  const token = createToken();
  const holding = participant.relay.hold(index, token);
  const attempt = begin(participant, token);
  const held = await Promise.race([holding, attempt.outcome]);
  if (typeof held !== 'string') return [{ ...attempt, held }];
  const hasSentNothing = participant.relay.transcript.length === 0;
  participant.relay.reset();
  if (held === COMMITTED && index > 0) return [];
  // A stack's thread that has served no request since an earlier fault still has the connection that was closed then.
  if (hasSentNothing && deadConnections < WARM_UP_WRITES) return await hold(participant, index, deadConnections + 1);
  throw new Error(`${participant.writer.name} ended before request ${index}: ${held}`);
}

/** Keeps one case from affecting the next. */
async function reconnect(participant: Participant): Promise<void> {
  participant.application.stop();
  participant.relay.disconnect();
  await warmUp(participant);
}

/** Writes until that succeeds several times in a row. A pool may first have to discard its closed connections. */
async function warmUp({ writer, relay, application }: Participant): Promise<void> {
  let [outcome, successes] = ['', 0];
  const write = async (): Promise<boolean> => {
    outcome = await application.write(createToken());
    successes = outcome === COMMITTED ? successes + 1 : 0;
    if (successes === 0) application.stop();
    return successes === WARM_UP_WRITES;
  };
  await until(`a write of ${writer.name}`, write, undefined, () => outcome);
  await application.forgetWrites?.();
  relay.reset();
}

class LedgerRun {
  readonly entries: LedgerEntry[] = [];
  readonly #servers: Servers;
  readonly #faults: readonly Fault[];

  constructor(servers: Servers, faults: readonly Fault[]) {
    this.#servers = servers;
    this.#faults = faults;
  }

  async run(writers: readonly Writer[]): Promise<void> {
    await this.#servers.settle();
    // Stacks grant rights to this role. Each writer logs in with a role of its own, which identifies its backends.
    await this.#servers.query('create role app');
    await this.#startAndPlay(writers, []);
  }

  /** Starts the first writer, which keeps running while the others start and the rounds are played. */
  async #startAndPlay([writer, ...others]: readonly Writer[], started: readonly Participant[]): Promise<void> {
    if (writer === undefined) {
      for (const fault of this.#faults) await this.#play(fault, started);
      return;
    }
    const [servers, { database }, role] = [this.#servers, writer, writer.name.replaceAll('-', '_')];
    await servers.query(`create role ${role} login password 'app' in role app`);
    // A commit then waits while replication is paused.
    await servers.query(`alter role ${role} set synchronous_commit = remote_apply`);
    if (!started.some(other => other.database === database))
      await servers.query(`create database "${database}" owner ${role}`);
    const relay = await Relay.start(() => servers.port);
    const directory = join(servers.cluster.parent, role);
    mkdirSync(directory);
    const site = {
      directory,
      logFile: `${directory}.log`,
      httpPort: await freePort(),
      database: new URL(`postgres://${role}:app@127.0.0.1:${relay.port}/${database}`),
      runAsSuperuser: async (sql: string) => void (await servers.query(sql, database)),
    };
    await writer.run(site, async application => {
      const token = createToken();
      const outcome = await application.write(token);
      const tables = await servers.query(
        `select relid::regclass as name from pg_stat_user_tables where has_table_privilege('${role}', relid, 'select')`,
        database,
      );
      const rows = tables.map(table => `select t::text from ${table['name']} t`).join(' union all ');
      const countRows = async (text: string): Promise<Rows> => {
        const found = await servers.query(`select t from (${rows}) r where strpos(t, '${text}') > 0`, database);
        const dependent = found.filter(row => row['t']!.includes(dependentToken(text))).length;
        return { first: found.length - dependent, dependent };
      };
      const expectedRows = await countRows(token);
      if (outcome !== COMMITTED || expectedRows.first === 0)
        throw new Error(`${writer.name} stores nothing: ${outcome}`);
      const participant = { writer, role, database, relay, application, countRows, expectedRows };
      await this.#startAndPlay(others, [...started, participant]);
    });
  }

  async #play(fault: Fault, participants: readonly Participant[]): Promise<void> {
    await this.#servers.command(
      'config',
      'set',
      'proxy.holdTimeoutMs',
      String(fault.holdTimeoutMs ?? DEFAULT_HOLD_TIMEOUT_MS),
    );
    // The writers with few requests have sat out the last rounds of the previous fault, and may have lost connections.
    await Promise.all(participants.map(warmUp));
    let active = await this.#playRound(fault, 0, participants);
    if (fault.point !== 'request') return;
    for (let index = 1; active.length > 0; index++) active = await this.#playRound(fault, index, active);
  }

  /** Returns the participants that the fault has met. */
  async #playRound(fault: Fault, index: number, writers: readonly Participant[]): Promise<readonly Participant[]> {
    let attempts: Attempt[] = [];
    const round: Round = {
      servers: this.#servers,
      writers,
      reconnect: async () => void (await Promise.all(writers.map(reconnect))),
      begin: () => void (attempts = writers.map(each => begin(each))),
      async hold() {
        attempts = (await Promise.all(writers.map(each => hold(each, index)))).flat();
        if (attempts.length === 0) return null;
        return {
          release: () => attempts.forEach(({ held }) => held!.release()),
          outcomes: Promise.all(attempts.map(({ outcome }) => outcome)),
        };
      },
    };
    for (const { relay } of writers) relay.reset();
    await fault.play(round);
    await this.#servers.settle();
    this.entries.push(...(await Promise.all(attempts.map(attempt => this.#check(fault, index, attempt)))));
    return attempts.map(({ participant }) => participant);
  }

  async #check(fault: Fault, index: number, { participant, token, held, ...attempt }: Attempt): Promise<LedgerEntry> {
    const { writer, relay, countRows, expectedRows } = participant;
    const outcome = await attempt.outcome;
    const wire = { errors: [...relay.errors], transcript: [...relay.transcript], idleClosures: relay.idleClosures };
    // The refusal of a dependent write says nothing about the commit before it.
    const commitErrors = expectedRows.dependent > 0 ? wire.errors.slice(0, 1) : wire.errors;
    const isInDoubt = fault.point === 'commit' && !commitErrors.some(error => /40001|57P01/.test(error));
    const wrongRows = compareRows(await countRows(token), expectedRows, outcome, isInDoubt);
    const laterErrors: string[] = [];
    const { hasFailedInTransaction, refusals } = relay;
    let isFailureStored = false;
    for (let count = 0; count < LATER_WRITES; count++) {
      const later = begin(participant);
      const result = await later.outcome;
      const wrong = compareRows(await countRows(later.token), expectedRows, result);
      const error = result === COMMITTED ? wrong : result;
      if (error !== null) laterErrors.push(error);
      isFailureStored ||= wrong !== null;
      await participant.application.forgetWrites?.();
    }
    const wereLaterWritesRefused = !hasFailedInTransaction && relay.refusals > refusals && !isFailureStored;
    if (laterErrors.length > 0) await reconnect(participant);
    const request = held?.text ?? `a ${fault.point} that waits`;
    const { route } = this.#servers;
    return { route, writer, fault, index, request, outcome, wrongRows, laterErrors, wereLaterWritesRefused, ...wire };
  }
}

/** The writers must be installed and built. Rejects if an application fails without a fault. */
export async function runLedger(options: LedgerOptions): Promise<readonly LedgerEntry[]> {
  const { route, writers, settings, bin } = options;
  const faults = options.faults.filter(({ routes }) => routes.includes(route));
  if (faults.length === 0) return [];
  const cluster = await TestCluster.prepare();
  try {
    cluster.bin = bin ?? cluster.bin;
    const own = {
      routing: { continuity: route === 'no-replay' ? 'commits' : 'on' },
      failover: { drainTimeoutMs: 1000, flapBlockMs: 1 },
      postgres: { max_connections: 300 },
    };
    writeFileSync(join(cluster.parent, 'understudy.yaml'), JSON.stringify({ ...settings, ...own }));
    expectSuccess(await cluster.up());
    const run = new LedgerRun(new Servers(cluster, route), faults);
    await run.run(writers);
    return run.entries;
  } finally {
    await cluster.destroy();
  }
}
