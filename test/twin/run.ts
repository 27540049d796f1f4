// Runs one scenario on both sides of the differential test and compares the responses after each step.

import { setTimeout as pause } from 'node:timers/promises';
import { Backend, backend, frontend } from '@understudy/wire';
import { Comparison, show } from './compare.ts';
import { exceptionFor, exceptionsFor } from './may-differ.ts';
import { encode, readyCount } from './messages.ts';
import { type Door, Peer } from './peer.ts';
import { type Difference, type Message, type Names, named, printStep, type Scenario, type Step } from './scenario.ts';
import type { TwinServers } from './servers.ts';

export interface Outcome {
  /** Number of statements that the clients ran. */
  readonly statements: number;
  readonly difference: Difference | null;
}

interface Pair {
  readonly plain: Peer;
  readonly router: Peer;
  /** Tracks a REPEATABLE READ transaction: `asked` once requested, `moved` once it has changed servers, and `over` if it then ended in the last step. */
  snapshot?: 'asked' | 'moved' | 'over';
  inTransaction?: boolean;
  hidesTable?: boolean;
  hasUnlistened?: boolean;
}

type Side = 'plain' | 'router';
type Answers = readonly [plain: readonly Buffer[], router: readonly Buffer[]];

/** Notifications arrive within this time. */
const NOTIFIED_MS = 2000;
const ENDED_MS = 1000;
const HELD_MS = 1000;
const SNAPSHOT = /[0-9A-F]{8}-[0-9A-F]{8}-\d+/;

/** Runs a scenario on a plain server and through a router, step by step, until a response differs. */
export class TwinRun {
  /** For each allowed difference that occurred, the entry that allowed it. */
  readonly allowed: string[] = [];
  readonly #servers: TwinServers;
  readonly #other: Door;
  readonly #names: Names;
  readonly #sessions = new Map<string, Pair>();
  readonly #comparison = new Comparison();
  /** The name of the last exported snapshot on each side. */
  readonly #snapshots: Record<Side, string> = { plain: '', router: '' };
  #job: Pair | null = null;
  #statements = 0;
  #setup = '';
  #isExact = false;
  readonly #altered: string[] = [];

  /** @param other The endpoint to compare with the plain server. */
  constructor(servers: TwinServers, other: Door, names: Names) {
    this.#servers = servers;
    this.#other = other;
    this.#names = names;
  }

  async run(scenario: Scenario): Promise<Outcome> {
    this.#setup = scenario.setup.join('\n');
    this.#isExact = scenario.isExact ?? false;
    await this.#servers.endServerConnections();
    try {
      for (const [at, step] of scenario.steps.entries()) {
        for (const [, name] of printStep(step).matchAll(/alter role \S+ set (\S+) =/g)) this.#altered.push(name!);
        const answers = await this.#take(step);
        if (answers === null || this.#comparison.same(...answers)) continue;
        const verdict = await this.#judge(at, step, answers);
        if (verdict !== 'goes on') return { statements: this.#statements, difference: verdict };
      }
      const at = scenario.steps.length;
      return { statements: this.#statements, difference: (await this.#compareNotifications(at)) ?? (await this.#compareEnds(at)) };
    } finally {
      this.#servers.release();
      for (const session of this.#sessions.keys()) this.#leave(session);
      this.#job?.plain.leave();
      this.#job?.router.leave();
    }
  }

  async #take(step: Step): Promise<Answers | null> {
    switch (step.kind) {
      case 'hold':
        this.#servers.hold();
        return null;
      case 'release':
        this.#servers.release();
        return null;
      case 'cut':
        await this.#whenSettled();
        await this.#servers.endServerConnections('idle');
        return null;
      case 'past':
        await this.#writePast(step.sql);
        return null;
      case 'leave':
        this.#leave(step.session);
        return null;
      case 'connect':
        return await this.#connect(step);
      case 'say':
        return await this.#say(step.session, step.messages);
      default:
        return step satisfies never;
    }
  }

  /** Waits until the router has finished auditing each idle session's connection, which can continue after the response. A Sync queues behind the audit. */
  async #whenSettled(): Promise<void> {
    for (const { router, inTransaction } of this.#sessions.values())
      if (inTransaction === false && !router.closed) await router.say([frontend.SYNC], 1);
  }

  async #connect({ session, user, settings }: Step & { kind: 'connect' }): Promise<Answers> {
    this.#leave(session);
    const given = Object.fromEntries(Object.entries(settings).map(([name, value]) => [name, named(value, this.#names)]));
    const [plain, router] = await this.#login(this.#other, named(user, this.#names), given);
    this.#sessions.set(session, { plain: plain.peer, router: router.peer });
    return [plain.frames, router.frames];
  }

  #login(other: Door, user: string, settings: Readonly<Record<string, string>>) {
    return Promise.all([Peer.login(this.#servers.plain, user, settings), Peer.login(other, user, settings)]);
  }

  #leave(session: string): void {
    const pair = this.#sessions.get(session);
    pair?.plain.leave();
    pair?.router.leave();
    this.#sessions.delete(session);
  }

  async #say(session: string, messages: readonly Message[]): Promise<Answers | null> {
    const pair = this.#sessions.get(session);
    if (pair === undefined || pair.plain.closed) return null;
    this.#statements += messages.filter(({ type }) => type === 'Q' || type === 'E').length;
    const ready = readyCount(messages);
    const sides = ['plain', 'router'] as const;
    const says = (words: string): boolean => messages.some(message => 'sql' in message && message.sql.includes(words));
    if (pair.snapshot === 'over' || (says('repeatable read') && pair.snapshot === undefined)) pair.snapshot = 'asked';
    pair.hidesTable ||= says('create temp table item ');
    pair.hasUnlistened ||= pair.inTransaction === true && says('unlisten ');
    const moves = pair.snapshot === 'asked' ? await this.#servers.moves() : null;
    // A transaction that cannot leave its replica waits for replay, so resume replay after a while.
    const patience = pair.inTransaction ? setTimeout(() => this.#servers.release(), HELD_MS) : undefined;
    const answers = await Promise.all(sides.map(side => pair[side].say(this.#encode(messages, side), ready)));
    clearTimeout(patience);
    pair.inTransaction = answers[0]!.at(-1)?.equals(backend.READY.I) === false;
    if (moves !== null && (await this.#servers.moves()) > moves) pair.snapshot = 'moved';
    if (pair.snapshot === 'moved' && answers[0]!.at(-1)?.equals(backend.READY.I)) pair.snapshot = 'over';
    if (says('pg_export_snapshot'))
      for (const [i, side] of sides.entries())
        this.#snapshots[side] = SNAPSHOT.exec(Buffer.concat(answers[i]!).toString('latin1'))?.[0] ?? '';
    return [answers[0]!, answers[1]!];
  }

  #encode(messages: readonly Message[], side: Side): Buffer[] {
    const names = { ...this.#names, snapshot: this.#snapshots[side] };
    return split(messages).map(group => Buffer.concat(group.map(message => encode(message, names))));
  }

  /** Writes through a direct connection to the primary. A session that is notified of the write must then be able to read it. */
  async #writePast(sql: string): Promise<void> {
    if (this.#job === null) {
      const [plain, primary] = await this.#login(this.#servers.primary, 'postgres', {});
      this.#job = { plain: plain.peer, router: primary.peer };
    }
    const text = frontend.query(named(sql, this.#names));
    await Promise.all([this.#job.plain.say([text], 1), this.#job.router.say([text], 1)]);
    await this.#whenEvenlyNotified();
  }

  /** Returns the difference if it is not allowed. An allowed one returns `goes on`, or null to end the run if the two sessions are no longer in the same state. */
  async #judge(at: number, step: Step, [plain, router]: Answers): Promise<Difference | 'goes on' | null> {
    const told = { plain: show(plain), router: show(router) };
    const failures = (lines: readonly string[]): string => lines.flatMap(line => /^E .*?C:\w+|^Z ./.exec(line) ?? []).join();
    const { snapshot, hidesTable = false } = ('session' in step ? this.#sessions.get(step.session) : undefined) ?? {};
    const hasNewSnapshot = snapshot === 'moved' || snapshot === 'over';
    const around = { step: printStep(step), setup: this.#setup, hasNewSnapshot, hidesTable, altered: this.#altered };
    const exceptions = exceptionsFor({ ...told, ...around });
    if (exceptions !== null && !this.#isExact) {
      this.allowed.push(...exceptions.map(({ what }) => what));
      return failures(told.plain) === failures(told.router) ? 'goes on' : null;
    }
    return { at, step: named(printStep(step), this.#names), ...told, route: await this.#routeOf('session' in step ? step.session : '') };
  }

  /** Returns the router's explanation of the session's last route. */
  async #routeOf(session: string): Promise<string> {
    const router = this.#sessions.get(session)?.router;
    if (router === undefined || router.closed) return '';
    return firstValue(await router.say([frontend.query('show understudy.last_route')], 1)) ?? '';
  }

  async #whenEvenlyNotified(): Promise<void> {
    const end = performance.now() + NOTIFIED_MS;
    const isEven = (): boolean => [...this.#sessions.values()].every(({ plain, router }) => plain.notified === router.notified);
    while (!isEven() && performance.now() < end) await pause(2);
  }

  /** Compares which connections are open at the end, since the timing of a close is not deterministic. */
  async #compareEnds(at: number): Promise<Difference | null> {
    const pairs = [...this.#sessions];
    const isEven = (): boolean => pairs.every(([, { plain, router }]) => plain.closed === router.closed);
    for (const end = performance.now() + ENDED_MS; !isEven() && performance.now() < end; ) await pause(2);
    const uneven = pairs.find(([, { plain, router }]) => plain.closed !== router.closed);
    if (uneven === undefined) return null;
    const [session, sides] = uneven;
    const told = (side: Side): string[] => [sides[side].closed ? 'the connection was closed' : 'the connection is open'];
    return { at, step: `${session} is left`, plain: told('plain'), router: told('router'), route: '' };
  }

  /** Compares each session's notifications by content, order and sender, but not by timing. */
  async #compareNotifications(at: number): Promise<Difference | null> {
    // A notification in flight when a transaction began is delivered only after it ends.
    for (const [session, { plain, router, inTransaction }] of this.#sessions)
      if (inTransaction && plain.notified !== router.notified) await this.#say(session, [{ type: 'Q', sql: 'rollback' }]);
    await this.#whenEvenlyNotified();
    for (const [session, pair] of this.#sessions) {
      const [plain, router] = [this.#notifications(pair, 'plain'), this.#notifications(pair, 'router')];
      if (plain.join() === router.join()) continue;
      const exception = exceptionFor({ plain, router, step: '', setup: this.#setup, hasUnlistened: pair.hasUnlistened ?? false });
      if (exception === null) return { at, step: `${session} is notified`, plain, router, route: '' };
      this.allowed.push(exception.what);
    }
    return null;
  }

  /** Formats a session's notifications, naming each sender by its session. */
  #notifications(pair: Pair, side: Side): string[] {
    return pair[side].takeNotifications().map(frame => {
      const sender = frame.readInt32BE(5);
      const session = [...this.#sessions].find(([, each]) => each[side].processId === sender)?.[0] ?? 'somebody';
      return `A from ${sender === pair[side].processId ? 'itself' : session}: ${frame.toString('utf8', 9).replaceAll('\0', ' ').trimEnd()}`;
    });
  }
}

function firstValue(frames: readonly Buffer[]): string | null {
  const row = frames.find(frame => frame[0] === Backend.dataRow);
  return row === undefined ? null : (backend.readDataRow(row)[0] ?? null);
}

/** Splits messages into the groups that can be sent without waiting for CopyInResponse. */
function split(messages: readonly Message[]): Message[][] {
  const groups: Message[][] = [[]];
  for (const message of messages) {
    if (message.type === 'wait') groups.push([]);
    else groups.at(-1)!.push(message);
  }
  return groups;
}
