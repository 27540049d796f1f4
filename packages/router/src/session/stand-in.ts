import { rowsQuery, type SessionEffect } from '@understudy/core/sql';
import { type ErrorFields, Frontend, frontend, HEADER_BYTES, readErrorFields } from '@understudy/wire';
import type { Answer } from '../servers/expectations.ts';
import { SessionEnded } from '../servers/refusals.ts';
import type { ServerConnection, ServerConnectionOwner } from '../servers/server-connection.ts';
import { resolvesNames, type SettingsSet } from '../servers/settings-set.ts';
import type { ClientMessage, ClientUnit } from '../units/client-unit.ts';
import type { DoneUnit } from './open-transaction.ts';
import type { SessionSettings } from './settings.ts';

/** Evaluated before the first row is looked for, so that the statement sleeps where it would begin to read. A day is longer than any statement that is waited for. */
const SLEEPS = Buffer.from('\nOFFSET (SELECT 0 FROM pg_catalog.pg_sleep(86400))');
const NO_TYPES = Buffer.alloc(3);
const CANCELED = '57014';

/** What an operator has done to the stand-in, and so means for the statement that it stands for. */
export interface StandInObserver {
  onCancel(): void;
  onTerminate(why: ErrorFields): void;
}

/**
 * A long read on a replica, as the primary shows it: the same statement on a connection of the same user, which sleeps. It is found in pg_stat_activity through
 * the address, ended by its process id, and holds the locks and the snapshot that the read would hold there: no change of the tables and no vacuum has to cancel
 * the read on the replica.
 */
export class StandIn implements ServerConnectionOwner {
  readonly isSession = true;
  readonly #connection: ServerConnection;
  readonly #observer: StandInObserver;
  #isOver = false;
  /** Resolves when it holds its locks and its snapshot, or never will. */
  readonly begun: Promise<void>;

  /** `connection`: one to the primary that is free, and has the settings of the client. */
  constructor(connection: ServerConnection, messages: readonly Buffer[], observer: StandInObserver) {
    this.#connection = connection;
    this.#observer = observer;
    connection.owner = this;
    connection.prepared.dropUnnamed();
    connection.prepared.groupEnds();
    for (const message of messages) connection.out.add(message);
    this.begun = new Promise(resolve => {
      connection.expect({ kind: 'parse', hidden: true, settle: null, rows: null });
      connection.expect({ kind: 'bind', hidden: true, settle: () => resolve(), rows: null });
      connection.expect({ kind: 'execute', hidden: true, settle: null, rows: null });
    });
    connection.expect({ kind: 'sync', hidden: true, settle: ok => (ok ? this.#leave() : undefined), rows: null });
    connection.out.flush();
  }

  /** The statement has been answered. */
  end(timeoutMs: number): void {
    if (this.#isOver) return;
    this.#isOver = true;
    void this.#connection.cancel(timeoutMs);
  }

  /** The router stops, and waits for no server. */
  abandon(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#connection.destroy(new Error('the router stops'));
  }

  /** The connection is as it was. */
  #leave(): void {
    this.#isOver = true;
    const connection = this.#connection;
    // Its ReadyForQuery is still being taken into account.
    queueMicrotask(() => {
      if (!connection.lost) connection.pool?.release(connection);
    });
  }

  onAnswer(_from: ServerConnection, answer: Answer, _type: number, chunk: Buffer, start: number, end: number): void {
    if (answer !== 'fails' || this.#isOver) return;
    const { severity, code } = readErrorFields(chunk, start, end);
    // What it means that the server ends the session is known when the connection is gone.
    if (severity !== 'ERROR') return;
    this.#isOver = true;
    if (code === CANCELED) this.#observer.onCancel();
  }

  onLost(_from: ServerConnection, why: Error): void {
    const isOver = this.#isOver;
    this.#isOver = true;
    if (!isOver && why instanceof SessionEnded) this.#observer.onTerminate(readErrorFields(why.farewell));
  }

  onAside(): void {}
  onChunkEnd(): void {}
  onDrain(): void {}
}

/** The first PostgreSQL that has transaction_timeout. */
const TIMES_TRANSACTIONS = 17;

/** The client's settings without its time limits: the read has its own, which its transaction may have lifted, and what ends the stand-in ends the read. */
export function standInSettings({ parameters }: ServerConnection, client: SettingsSet): SettingsSet {
  const version = Number.parseInt(parameters.get('server_version') ?? '0', 10);
  return client.with([
    ['statement_timeout', '0'],
    ['transaction_timeout', version >= TIMES_TRANSACTIONS ? '0' : null],
    // A server that sleeps does not notice by itself that the router is gone, and would keep the locks.
    ['client_connection_check_interval', '500'],
  ]);
}

/** The session's settings, with the search path and the role that its open transaction has SET: they say which tables are meant. */
export function settingsAfter(done: readonly DoneUnit[], { base, current }: SessionSettings): SettingsSet {
  let settings = current;
  const savepoints: { readonly name: string; readonly settings: SettingsSet }[] = [];
  for (const statement of done.flatMap(({ unit }) => unit.statements)) {
    if (statement.kind === 'session') settings = settings.with(namesSetBy(statement.effect, base));
    if (statement.kind !== 'transaction') continue;
    const { control } = statement;
    if (control.kind === 'savepoint') savepoints.push({ name: control.name, settings });
    if (control.kind !== 'release' && control.kind !== 'rollback-to') continue;
    const at = savepoints.findLastIndex(({ name }) => name === control.name);
    if (at === -1) continue;
    if (control.kind === 'rollback-to') settings = savepoints[at]!.settings;
    savepoints.length = control.kind === 'release' ? at : at + 1;
  }
  return settings;
}

function namesSetBy(effect: SessionEffect, base: SettingsSet): readonly (readonly [name: string, value: string | null])[] {
  if (effect.kind === 'reset-all') return namesSetBy({ kind: 'reset', name: 'search_path' }, base);
  if ((effect.kind !== 'set' && effect.kind !== 'reset') || !resolvesNames(effect.name)) return [];
  const { name } = effect;
  const words = effect.kind === 'set' ? effect.value?.match(/'(?:[^']|'')*'/g)?.map(word => word.slice(1, -1).replaceAll("''", "'")) : null;
  const value = words?.map(word => (name === 'search_path' ? `"${word.replaceAll('"', '""')}"` : word)).join(', ');
  const set = [name, value ?? base.values.get(name) ?? null] as const;
  // The role is a part of the user.
  return name === 'session_authorization' ? [set, ['role', null]] : [set];
}

/** The messages with which the primary shows a statement without running it; null: it is none that could be shown. */
export function standInMessages(unit: ClientUnit): readonly Buffer[] | null {
  const [statement] = unit.statements;
  if (unit.statements.length !== 1 || (statement?.kind !== 'read' && statement?.reason.code !== 'copy-out')) return null;
  if (unit.kind === 'query') {
    const [{ chunk, start, end }] = unit.messages as [ClientMessage];
    return [
      parse(chunk.subarray(start + HEADER_BYTES, end - 1), NO_TYPES.subarray(1)),
      frontend.bind('', ''),
      frontend.FLUSH,
      frontend.execute(),
      frontend.SYNC,
    ];
  }
  const bind = unit.messages.find(message => message.type === Frontend.bind);
  if (bind?.statement == null) return null;
  const { tail } = bind.statement.text;
  const textEnd = tail.indexOf(0);
  const { portal } = frontend.readBindTarget(bind.chunk, bind.start, bind.end);
  return [
    parse(tail.subarray(0, textEnd), tail.subarray(textEnd + 1)),
    frontend.renamedBindHead(bind.chunk, bind.start, bind.end, ''),
    bind.chunk.subarray(frontend.bindTailStart(bind.chunk, bind.start, bind.end), bind.end),
    frontend.FLUSH,
    frontend.execute(portal),
    frontend.SYNC,
  ];
}

function parse(text: Buffer, types: Buffer): Buffer {
  return frontend.parseWithTail('', Buffer.concat([...rowsQuery(text), SLEEPS, NO_TYPES.subarray(0, 1), types]));
}
