// Runs one scenario on both sides of the differential test and compares the responses after each step.

import { setTimeout as pause } from 'node:timers/promises';
import { BackendMessageType, backend, frontend } from '@understudy/wire';
import { formatMessages, ResponseComparator } from './compare.ts';
import { findAllowedDifference, findAllowedDifferences } from './may-differ.ts';
import { countExpectedReady, encodeMessage } from './messages.ts';
import {
  type Difference,
  fillPlaceholders,
  type Message,
  type Placeholders,
  printStep,
  type RouterLimits,
  type Scenario,
  type Step,
} from './scenario.ts';
import { BYSTANDER_ROLE, type TwinServers } from './servers.ts';
import { type TwinEndpoint, WireClient } from './wire-client.ts';

export interface TwinRunResult {
  /** Number of statements that the clients ran. */
  readonly statements: number;
  readonly difference: Difference | null;
}

interface SessionPair {
  readonly plain: WireClient;
  readonly router: WireClient;
  inTransaction?: boolean;
  hidesTable?: boolean;
  hasUnlistened?: boolean;
}

type Side = 'plain' | 'router';
type Responses = readonly [plain: readonly Buffer[], router: readonly Buffer[]];

/** Notifications arrive within this time. */
const NOTIFICATION_TIMEOUT_MS = 2000;
const CLOSE_TIMEOUT_MS = 1000;
const MAX_HOLD_MS = 1000;
const SNAPSHOT = /[0-9A-F]{8}-[0-9A-F]{8}-\d+/;

const DDL = /\b(?:create (?!temp)|alter |drop )/i;

const SETTINGS_SQL = `select current_user, session_user, string_agg(nullif(current_setting(name, true), ''), ' ')
  from unnest('{app¤.who,app¤.tenant,app¤.late,search_path,timezone,datestyle,intervalstyle,work_mem,application_name}'::text[]) name`;
/** Each keeps its backend, so the next client gets another one. */
const REPLICA_STATE_SQL = [
  'begin isolation level repeatable read read only',
  `select current_user, current_setting('search_path'), current_setting('timezone'), nullif(current_setting('app¤.who', true), ''), nullif(current_setting('app¤.tenant', true), '')`,
];
const PRIMARY_STATE_SQL = [
  `begin; ${SETTINGS_SQL}; select pg_listening_channels(); select name from pg_cursors;
  select name from pg_prepared_statements where from_sql; select relname from pg_class where relnamespace = pg_my_temp_schema();
  select objid from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()`,
];

const NORMAL_TIMEOUT_MS = 10_000;
/** The fingerprint of the last query is too long for the parser. */
const STATELESS_SQL = [
  'select 1 limit',
  `select 1 from (select ${Array.from({ length: 1_100 }, (_, i) => `1 as ${'c'.repeat(55)}${i}`)}) wide`,
];

/** Runs a scenario on a plain server and through a router, step by step, until a response differs. */
export class TwinRun {
  /** For each allowed difference that occurred, the entry that allowed it. */
  readonly allowed: string[] = [];
  readonly #servers: TwinServers;
  readonly #other: TwinEndpoint;
  readonly #migrations: TwinEndpoint;
  /** The first session of the scenario that changes a definition. */
  #migratingSession: string | undefined;
  readonly #names: Placeholders;
  readonly #sessions = new Map<string, SessionPair>();
  readonly #comparison = new ResponseComparator();
  /** The name of the last exported snapshot on each side. */
  readonly #snapshots: Record<Side, string> = { plain: '', router: '' };
  #job: SessionPair | null = null;
  #statements = 0;
  #setup = '';
  #isExact = false;
  #limits: RouterLimits | null = null;
  readonly #altered: string[] = [];

  /**
   * @param other The endpoint to compare with the plain server.
   * @param migrations Takes its place for one session that changes definitions.
   */
  constructor(servers: TwinServers, other: TwinEndpoint, names: Placeholders, migrations: TwinEndpoint = other) {
    this.#migrations = migrations;
    this.#servers = servers;
    this.#other = other;
    this.#names = names;
  }

  async run(scenario: Scenario): Promise<TwinRunResult> {
    this.#setup = scenario.setup.join('\n');
    this.#isExact = scenario.isExact ?? false;
    this.#migratingSession = scenario.steps
      .filter(step => step.kind === 'say')
      .find(step => DDL.test(printStep(step)))?.session;
    await this.#servers.endServerConnections();
    try {
      for (const [at, step] of scenario.steps.entries()) {
        for (const [, name] of printStep(step).matchAll(/alter role \S+ set (\S+) =/g)) this.#altered.push(name!);
        const responses = await this.#runStep(step);
        if (responses === null || this.#comparison.same(...responses)) continue;
        const verdict = await this.#evaluateDifference(at, step, responses);
        if (verdict !== 'goes on') return { statements: this.#statements, difference: verdict };
      }
      const at = scenario.steps.length;
      return {
        statements: this.#statements,
        difference:
          (await this.#compareNotifications(at)) ??
          (await this.#compareConnectionStates(at)) ??
          (await this.#checkBystander(at)) ??
          (await this.#checkReturnToNormal(at)) ??
          (await this.#compareNewClients(at)),
      };
    } finally {
      this.#servers.resumeReplay();
      await this.#servers.unlockCatalog();
      if (this.#limits !== null) await this.#servers.setLimits({});
      for (const session of this.#sessions.keys()) this.#disconnect(session);
      this.#job?.plain.disconnect();
      this.#job?.router.disconnect();
      for (const step of scenario.steps)
        if (step.kind === 'default') await this.#servers.setDefault(step.level, step.name, null);
    }
  }

  async #runStep(step: Step): Promise<Responses | null> {
    switch (step.kind) {
      case 'limits':
        this.#limits = step.limits;
        await this.#servers.setLimits(step.limits);
        return null;
      case 'stale':
        await this.#servers.lockCatalog();
        return null;
      case 'fresh':
        await this.#servers.unlockCatalog();
        return null;
      case 'hold':
        await this.#servers.pauseReplay();
        return null;
      case 'release':
        this.#servers.resumeReplay();
        return null;
      case 'cut':
        await this.#whenSettled();
        await this.#servers.endServerConnections('idle');
        return null;
      case 'default':
        await this.#servers.setDefault(step.level, step.name, step.value);
        return null;
      case 'past':
        await this.#writeDirectly(step.sql);
        return null;
      case 'leave':
        this.#disconnect(step.session);
        return null;
      case 'connect':
        return await this.#connect(step);
      case 'say': {
        const all = await Promise.all(step.session.split('+').map(session => this.#send(session, step.messages)));
        return [all.flatMap(each => each?.[0] ?? []), all.flatMap(each => each?.[1] ?? [])];
      }
      default:
        return step satisfies never;
    }
  }

  /**
   * Waits until the router has finished auditing each idle session's connection, which can continue after the response.
   * A Sync queues behind the audit.
   */
  async #whenSettled(): Promise<void> {
    for (const { router, inTransaction } of this.#sessions.values())
      if (inTransaction === false && !router.closed) await router.send([frontend.SYNC], 1);
  }

  async #connect({ session, user, settings }: Step & { kind: 'connect' }): Promise<Responses> {
    this.#disconnect(session);
    const given = Object.fromEntries(
      Object.entries(settings).map(([name, value]) => [name, fillPlaceholders(value, this.#names)]),
    );
    const endpoint = session === this.#migratingSession ? this.#migrations : this.#other;
    const [plain, router] = await this.#login(endpoint, fillPlaceholders(user, this.#names), given);
    this.#sessions.set(session, { plain: plain.peer, router: router.peer });
    return [plain.frames, router.frames];
  }

  #login(other: TwinEndpoint, user: string, settings: Readonly<Record<string, string>>) {
    return Promise.all([
      WireClient.login(this.#servers.plain, user, settings),
      WireClient.login(other, user, settings),
    ]);
  }

  #disconnect(session: string): void {
    const pair = this.#sessions.get(session);
    pair?.plain.disconnect();
    pair?.router.disconnect();
    this.#sessions.delete(session);
  }

  async #send(session: string, messages: readonly Message[]): Promise<Responses | null> {
    const pair = this.#sessions.get(session);
    if (pair === undefined || pair.plain.closed) return null;
    this.#statements += messages.filter(({ type }) => type === 'Q' || type === 'E').length;
    const ready = countExpectedReady(messages);
    const sides = ['plain', 'router'] as const;
    const includesSql = (words: string): boolean =>
      messages.some(message => 'sql' in message && message.sql.includes(words));
    pair.hidesTable ||= includesSql('create temp table item ');
    pair.hasUnlistened ||= pair.inTransaction === true && includesSql('unlisten ');
    // A transaction that cannot leave its replica waits for replay, so resume replay after a while.
    const releaseTimer = pair.inTransaction ? setTimeout(() => this.#servers.resumeReplay(), MAX_HOLD_MS) : undefined;
    const responses = await Promise.all(sides.map(side => pair[side].send(this.#encode(messages, side), ready)));
    clearTimeout(releaseTimer);
    const wasInTransaction = pair.inTransaction ?? false;
    pair.inTransaction = responses[0]!.at(-1)?.equals(backend.READY_FOR_QUERY.I) === false;
    if (pair.inTransaction !== wasInTransaction) await this.#resizePool();
    if (includesSql('pg_export_snapshot'))
      for (const [i, side] of sides.entries())
        this.#snapshots[side] = SNAPSHOT.exec(Buffer.concat(responses[i]!).toString('latin1'))?.[0] ?? '';
    return [responses[0]!, responses[1]!];
  }

  /** Sessions take turns, so none may wait for another's transaction. `poolSize` counts the backends beside those. */
  async #resizePool(): Promise<void> {
    const poolSize = this.#limits?.['poolSize'];
    const open = [...this.#sessions.values()].filter(({ inTransaction }) => inTransaction).length;
    if (poolSize !== undefined) await this.#servers.setLimits({ ...this.#limits, poolSize: poolSize + open });
  }

  /** Checks that a new client of another role is served while the sessions still hold whatever they have. */
  async #checkBystander(at: number): Promise<Difference | null> {
    const { peer, frames } = await WireClient.login(this.#other, BYSTANDER_ROLE, {});
    try {
      const answer = peer.closed ? frames : await ask(peer, 'select pg_is_in_recovery()');
      if (firstValue(answer) === 'f') return null;
      return { at, step: 'a new client of another role', plain: ['D "f"'], router: formatMessages(answer), route: '' };
    } finally {
      peer.disconnect();
    }
  }

  /**
   * Checks that a client that has left no state holds no backend, and reads from a replica if a new client does. Some
   * scenarios define code that any statement may run, so a client with short statements serves as the control.
   */
  async #checkReturnToNormal(at: number): Promise<Difference | null> {
    if (this.#other.port === this.#servers.primary.port) return null;
    this.#servers.resumeReplay();
    await this.#servers.unlockCatalog();
    const start = async (kind: string, texts: readonly string[]) => {
      const name = `${kind}_${this.#names.run}`;
      const { peer } = await WireClient.login(this.#other, BYSTANDER_ROLE, { application_name: name });
      for (const sql of texts) await ask(peer, sql);
      return { peer, name };
    };
    const clients = [
      await start('control', ['select 1 from (select 1) narrow']),
      await start('stateless', STATELESS_SQL),
    ];
    try {
      for (const end = performance.now() + NORMAL_TIMEOUT_MS; ; await pause(10)) {
        const [plain, router] = await Promise.all(clients.map(({ peer, name }) => describeClient(peer, name)));
        if (plain!.join() === router!.join()) return null;
        if (performance.now() > end)
          return { at, step: 'a client that left no state', plain: plain!, router: router!, route: '' };
      }
    } finally {
      for (const { peer } of clients) peer.disconnect();
    }
  }

  /** Ends the sessions, and has a new client on each remaining backend compare its state with a new session's. */
  async #compareNewClients(at: number): Promise<Difference | null> {
    if (this.#limits === null) return null;
    this.#servers.resumeReplay();
    await this.#servers.unlockCatalog();
    await this.#servers.setLimits({});
    for (const session of this.#sessions.keys()) this.#disconnect(session);
    const clients: WireClient[] = [];
    const expected = new Map<string, string[]>();
    try {
      for (const { user, isPrimary } of await this.#servers.listBackends()) {
        const messages = (isPrimary ? PRIMARY_STATE_SQL : REPLICA_STATE_SQL).map(sql => ({ type: 'Q', sql }) as const);
        const readState = async (endpoint: TwinEndpoint): Promise<string[]> => {
          const { peer } = await WireClient.login(endpoint, user, {});
          clients.push(peer);
          return formatMessages(await peer.send(this.#encode(messages, 'plain'), messages.length));
        };
        const step = `a new client of ${user} on ${isPrimary ? 'the primary' : 'a replica'}`;
        const plain = expected.get(step) ?? (await readState(this.#servers.plain));
        expected.set(step, plain);
        const router = await readState(this.#other);
        if (plain.join() !== router.join()) return { at, step, plain, router, route: '' };
      }
      return null;
    } finally {
      for (const client of clients) client.disconnect();
    }
  }

  #encode(messages: readonly Message[], side: Side): Buffer[] {
    const names = { ...this.#names, snapshot: this.#snapshots[side] };
    return splitAtWaits(messages).map(group => Buffer.concat(group.map(message => encodeMessage(message, names))));
  }

  /**
   * Writes through a direct connection to the primary. A session that is notified of the write must then be able to
   * read it.
   */
  async #writeDirectly(sql: string): Promise<void> {
    if (this.#job === null) {
      const [plain, primary] = await this.#login(this.#servers.primary, 'postgres', {});
      this.#job = { plain: plain.peer, router: primary.peer };
    }
    const text = frontend.encodeQuery(fillPlaceholders(sql, this.#names));
    await Promise.all([this.#job.plain.send([text], 1), this.#job.router.send([text], 1)]);
    await this.#waitForNotifications();
  }

  /**
   * Returns the difference if it is not allowed. An allowed one returns `goes on`, or null to end the run if the two
   * sessions are no longer in the same state.
   */
  async #evaluateDifference(
    at: number,
    step: Step,
    [plain, router]: Responses,
  ): Promise<Difference | 'goes on' | null> {
    const formatted = { plain: formatMessages(plain), router: formatMessages(router) };
    const failures = (lines: readonly string[]): string =>
      lines.flatMap(line => /^E .*?C:\w+|^Z ./.exec(line) ?? []).join();
    const { hidesTable = false } = ('session' in step ? this.#sessions.get(step.session) : undefined) ?? {};
    const context = { step: printStep(step), setup: this.#setup, hidesTable, altered: this.#altered };
    const exceptions = findAllowedDifferences({ ...formatted, ...context });
    if (exceptions !== null && !this.#isExact) {
      this.allowed.push(...exceptions.map(({ what }) => what));
      return failures(formatted.plain) === failures(formatted.router) ? 'goes on' : null;
    }
    return {
      at,
      step: fillPlaceholders(printStep(step), this.#names),
      ...formatted,
      route: await this.#queryLastRoute('session' in step ? step.session : ''),
    };
  }

  /** Returns the router's explanation of the session's last route. */
  async #queryLastRoute(session: string): Promise<string> {
    const router = this.#sessions.get(session)?.router;
    if (router === undefined || router.closed) return '';
    return firstValue(await router.send([frontend.encodeQuery('show understudy.last_route')], 1)) ?? '';
  }

  async #waitForNotifications(): Promise<void> {
    const end = performance.now() + NOTIFICATION_TIMEOUT_MS;
    const isEven = (): boolean =>
      [...this.#sessions.values()].every(({ plain, router }) => plain.notificationCount === router.notificationCount);
    while (!isEven() && performance.now() < end) await pause(2);
  }

  /** Compares which connections are open at the end, since the timing of a close is not deterministic. */
  async #compareConnectionStates(at: number): Promise<Difference | null> {
    const pairs = [...this.#sessions];
    const isEven = (): boolean => pairs.every(([, { plain, router }]) => plain.closed === router.closed);
    for (const end = performance.now() + CLOSE_TIMEOUT_MS; !isEven() && performance.now() < end;) await pause(2);
    const uneven = pairs.find(([, { plain, router }]) => plain.closed !== router.closed);
    if (uneven === undefined) return null;
    const [session, sides] = uneven;
    const formatted = (side: Side): string[] => [
      sides[side].closed ? 'the connection was closed' : 'the connection is open',
    ];
    return { at, step: `${session} is left`, plain: formatted('plain'), router: formatted('router'), route: '' };
  }

  /** Compares each session's notifications by content, order and sender, but not by timing. */
  async #compareNotifications(at: number): Promise<Difference | null> {
    // A notification in flight when a transaction began is delivered only after it ends.
    for (const [session, { plain, router, inTransaction }] of this.#sessions)
      if (inTransaction && plain.notificationCount !== router.notificationCount)
        await this.#send(session, [{ type: 'Q', sql: 'rollback' }]);
    await this.#waitForNotifications();
    for (const [session, pair] of this.#sessions) {
      const [plain, router] = [this.#notifications(pair, 'plain'), this.#notifications(pair, 'router')];
      if (plain.join() === router.join()) continue;
      const exception = findAllowedDifference({
        plain,
        router,
        step: '',
        setup: this.#setup,
        hasUnlistened: pair.hasUnlistened ?? false,
      });
      if (exception === null) return { at, step: `${session} is notified`, plain, router, route: '' };
      this.allowed.push(exception.what);
    }
    return null;
  }

  /** Formats a session's notifications, naming each sender by its session. */
  #notifications(pair: SessionPair, side: Side): string[] {
    return pair[side].takeNotifications().map(frame => {
      const sender = frame.readInt32BE(5);
      const session = [...this.#sessions].find(([, each]) => each[side].processId === sender)?.[0] ?? 'somebody';
      return `A from ${sender === pair[side].processId ? 'itself' : session}: ${frame.toString('utf8', 9).replaceAll('\0', ' ').trimEnd()}`;
    });
  }
}

const ask = (client: WireClient, sql: string): Promise<Buffer[]> => client.send([frontend.encodeQuery(sql)], 1);

/** Returns the pins of the client with this application name, and where its next read runs. */
async function describeClient(client: WireClient, name: string): Promise<string[]> {
  const row = (await ask(client, 'show understudy.clients'))
    .filter(frame => frame[0] === BackendMessageType.dataRow)
    .map(frame => backend.readDataRow(frame))
    .find(values => values.includes(name));
  const isOnReplica = firstValue(await ask(client, 'select pg_is_in_recovery() from pg_am limit 1'));
  return [`pinned by: ${row?.at(-1) ?? `${name} is not listed`}`, `reads from a replica: ${isOnReplica}`];
}

function firstValue(frames: readonly Buffer[]): string | null {
  const row = frames.find(frame => frame[0] === BackendMessageType.dataRow);
  return row === undefined ? null : (backend.readDataRow(row)[0] ?? null);
}

/** Splits messages into the groups that can be sent without waiting for CopyInResponse. */
function splitAtWaits(messages: readonly Message[]): Message[][] {
  const groups: Message[][] = [[]];
  for (const message of messages) {
    if (message.type === 'wait') groups.push([]);
    else groups.at(-1)!.push(message);
  }
  return groups;
}
