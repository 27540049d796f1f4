// Kills the primary before each request of a transaction in turn, and compares what each application was told with
// what the next primary has stored. All applications wait at their nth request, so that one kill serves them all.

import { randomBytes } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { query, withAddress } from '../apps/measure.ts';
import { primaryOf, TestCluster } from '../support/cluster.ts';
import { freePort } from '../support/free-port.ts';
import { expectSuccess } from '../support/program.ts';
import { isSettled } from '../support/settled.ts';
import { Relay } from './relay.ts';
import { COMMITTED, type Write, type Writer } from './writers.ts';

/** Through a router with default settings, through one that replays no transaction, or without a router. */
export const ROUTES = ['replay', 'no-replay', 'direct'] as const;
export type Route = (typeof ROUTES)[number];

export interface LedgerOptions {
  readonly route: Route;
  readonly writers: readonly Writer[];
  /** Further settings of understudy.yaml. */
  readonly settings?: Readonly<Record<string, unknown>>;
  /** The command of another checkout. */
  readonly bin?: string | undefined;
}

/** One transaction that has lost its primary. */
export interface LedgerEntry {
  readonly writer: Writer;
  /** The request before which the primary was killed. */
  readonly request: string;
  /** True if the response to that request began with an error. */
  readonly wasRefused: boolean;
  /** See `Write`. */
  readonly outcome: string;
  /** How the stored rows contradict the outcome, or null. */
  readonly fault: string | null;
}

interface Participant {
  readonly writer: Writer;
  readonly relay: Relay;
  readonly write: Write;
  /** The result of `findRows` for a transaction that nothing has disturbed. */
  readonly expectedRows: string;
}

const createToken = (): string => `token${randomBytes(8).toString('hex')}`;

class LedgerRun {
  readonly entries: LedgerEntry[] = [];
  readonly #cluster: TestCluster;
  readonly #route: Route;
  #primaryPort = 0;

  constructor(cluster: TestCluster, route: Route) {
    this.#cluster = cluster;
    this.#route = route;
  }

  async run(writers: readonly Writer[]): Promise<void> {
    await this.#settle();
    await this.#queryPrimary('postgres', "create role app login password 'app'");
    await this.#startAndPlay(writers, []);
  }

  /** Starts the first writer, which keeps running while the others start and the rounds are played. */
  async #startAndPlay([writer, ...others]: readonly Writer[], started: readonly Participant[]): Promise<void> {
    if (writer === undefined) {
      for (let index = 0, active = started; active.length > 0; index++) active = await this.#playRound(index, active);
      return;
    }
    const { name } = writer;
    await this.#queryPrimary('postgres', `create database "${name}" owner app`);
    const relay = await Relay.start(() => (this.#route === 'direct' ? this.#primaryPort : this.#cluster.port));
    const directory = join(this.#cluster.parent, name);
    mkdirSync(directory);
    const site = {
      directory,
      logFile: `${directory}.log`,
      httpPort: await freePort(),
      database: new URL(`postgres://app:app@127.0.0.1:${relay.port}/${name}`),
      runAsSuperuser: async (sql: string) => void (await this.#queryPrimary(name, sql)),
    };
    await writer.run(site, async write => {
      const token = createToken();
      const [outcome, expectedRows] = [await write(token), await this.#findRows(writer, token)];
      if (outcome !== COMMITTED || expectedRows === '') throw new Error(`${name} stores nothing: ${outcome}`);
      await this.#startAndPlay(others, [...started, { writer, relay, write, expectedRows }]);
    });
  }

  /** Returns the participants whose transaction had a request with this index. */
  async #playRound(index: number, participants: readonly Participant[]): Promise<readonly Participant[]> {
    const begin = async (participant: Participant) => {
      const token = createToken();
      const holding = participant.relay.hold(index, token);
      const outcome = participant.write(token);
      const held = await Promise.race([holding, outcome]);
      if (typeof held !== 'string') return { participant, token, outcome, held };
      if (held !== COMMITTED || index === 0)
        throw new Error(`${participant.writer.name} ended before request ${index}: ${held}`);
      return [];
    };
    const attempts = (await Promise.all(participants.map(begin))).flat();
    if (attempts.length === 0) return [];
    await this.#cluster.killPrimary();
    for (const { held } of attempts) held.release();
    await this.#settle();
    for (const { participant, token, outcome: pending, held } of attempts) {
      const outcome = await pending;
      const fault =
        (await this.#findFault(participant, token, outcome)) ??
        (outcome === COMMITTED ? null : await this.#retry(participant));
      this.entries.push({
        writer: participant.writer,
        request: held.text,
        wasRefused: held.wasRefused(),
        outcome,
        fault,
      });
    }
    return attempts.map(({ participant }) => participant);
  }

  /** After an error, the application's next transaction must succeed. Returns a fault, or null. */
  async #retry(participant: Participant): Promise<string | null> {
    const token = createToken();
    const outcome = await participant.write(token);
    return outcome === COMMITTED ? await this.#findFault(participant, token, outcome) : `the retry failed: ${outcome}`;
  }

  async #findFault({ writer, expectedRows }: Participant, token: string, outcome: string): Promise<string | null> {
    const [rows, expected] = [await this.#findRows(writer, token), outcome === COMMITTED ? expectedRows : ''];
    return rows === expected ? null : `the token is in [${rows}], and should be in [${expected}]`;
  }

  /** Returns the name of the table of each row that contains the token. */
  async #findRows({ name }: Writer, token: string): Promise<string> {
    const tables = await this.#queryPrimary(name, 'select relid::regclass as name from pg_stat_user_tables');
    const searches = tables.map(
      table => `select tableoid::regclass::text from ${table['name']} t where t::text ~ '${token}'`,
    );
    return (await this.#queryPrimary(name, `${searches.join(' union all ')} order by 1`))
      .map(row => row['tableoid'])
      .join();
  }

  #queryPrimary(database: string, sql: string): ReturnType<typeof query> {
    return query(withAddress(this.#cluster.url, { port: String(this.#primaryPort), pathname: database }), sql);
  }

  async #settle(): Promise<void> {
    this.#primaryPort = primaryOf(await this.#cluster.waitForStatus('a settled cluster', isSettled)).port;
  }
}

/** The writers' software must be installed. Rejects if an application fails while no primary is killed. */
export async function runLedger({ route, writers, settings, bin }: LedgerOptions): Promise<readonly LedgerEntry[]> {
  const cluster = await TestCluster.prepare();
  try {
    cluster.bin = bin ?? cluster.bin;
    const routing = { continuity: route === 'no-replay' ? 'commits' : 'on' };
    writeFileSync(join(cluster.parent, 'understudy.yaml'), JSON.stringify({ ...settings, routing }));
    expectSuccess(await cluster.up());
    const run = new LedgerRun(cluster, route);
    await run.run(writers);
    return run.entries;
  } finally {
    await cluster.destroy();
  }
}
