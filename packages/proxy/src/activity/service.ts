// The operations behind `understudy activity`, the HTTP API and `SHOW understudy.clients`.

import {
  type ActivityAction,
  type ActivityResponse,
  buildUnknownNameSql,
  type ClientFilter,
  describeActivityGaps,
  hasId,
  hasMovedOn,
  matchesFilter,
  type SessionActivity,
  type StopRequest,
  type StopResult,
  summarizeSessions,
} from '@understudy/core/activity';
import { OWN_ROLES, pluralize, UnderstudyError } from '@understudy/core/cluster';
import { SerialQueue } from '@understudy/os';
import { type ActivitySnapshot, collectActivity, QUERY_TIMEOUT_MS } from './collect.ts';
import { type Replacement, replaceBackends } from './reconnect.ts';
import type { ActivitySources } from './sources.ts';
import { signalBackends, stopSessions } from './stop.ts';

const MAX_NAMED_IDS = 5;

export class ActivityService {
  readonly #sources: ActivitySources;
  readonly #queue = new SerialQueue();
  #next: Promise<ActivitySnapshot> | null = null;

  constructor(sources: ActivitySources) {
    this.#sources = sources;
  }

  /** Builds one list at a time. The callers that arrive meanwhile share the next one. */
  takeSnapshot(): Promise<ActivitySnapshot> {
    this.#next ??= this.#queue.run(async () => {
      const routers = await this.#sources.routers().finally(() => {
        this.#next = null;
      });
      return await collectActivity(routers, this.#sources.servers());
    });
    return this.#next;
  }

  async list(filter: ClientFilter, limit?: number): Promise<ActivityResponse> {
    const { sessions, gaps } = await this.takeSnapshot();
    const matching = sessions.filter(session => matchesFilter(session, filter));
    return { ...summarizeSessions(matching, limit), ...gaps };
  }

  /**
   * Throws `session-not-stopped`, before any change, if a session that an ID names cannot be stopped. Throws
   * `clients-not-stopped` if a session was not seen to end, or if a source that may have others did not answer.
   */
  async stop(request: StopRequest): Promise<StopResult> {
    const { action, dryRun, ids, role } = request;
    if (OWN_ROLES.includes(role ?? ''))
      throw new UnderstudyError('clients-not-stopped', { why: 'The role belongs to Understudy.' });
    const snapshot = await this.takeSnapshot();
    const matching = snapshot.sessions.filter(session => matchesFilter(session, request));
    const gaps = describeActivityGaps(snapshot.gaps);
    for (const id of ids ?? []) {
      const why = checkId(id, matching, request, snapshot);
      if (why !== null) throw new UnderstudyError('session-not-stopped', { id, why });
    }
    const targets = matching.filter(session => findRefusal(session, action, snapshot) === null);
    const list = { ...summarizeSessions(targets), ...snapshot.gaps };
    const unknown = matching.length === 0 && (await findUnknownName(snapshot, request));
    if (unknown)
      throw new UnderstudyError('clients-not-stopped', { why: `Nothing matched, and there is no such ${unknown}.` });
    if (dryRun) return { message: describeCount(action, targets.length, 'would be'), stopped: 0, ...list };

    const { stopped, remaining } = await stopSessions(snapshot, targets, request);
    await closePooledBackends(snapshot, request);
    const spared = targets.length - stopped - remaining.length;
    const sentences = [
      targets.length === 0 ? 'Nothing matched.' : describeCount(action, stopped, stopped === 1 ? 'was' : 'were'),
      spared > 0 && `${spared} had ended or gone on with other work.`,
      remaining.length > 0 &&
        `${remaining.length} did not end, such as ${remaining
          .slice(0, MAX_NAMED_IDS)
          .map(({ id }) => id)
          .join(', ')}.`,
      ids === undefined && gaps,
    ];
    const message = sentences.filter(Boolean).join(' ');
    if (remaining.length > 0 || (ids === undefined && gaps !== ''))
      throw new UnderstudyError('clients-not-stopped', { why: message });
    return { message, stopped, ...list };
  }

  /**
   * Replaces the pooled backends of one database, or of all, and says how many were seen to exit. Throws
   * `backends-not-replaced` if there is no such database, or if a proxy does not answer.
   */
  async reconnect(database: string | undefined): Promise<{ readonly message: string }> {
    const snapshot = await this.takeSnapshot();
    if (await findUnknownName(snapshot, { database }))
      throw new UnderstudyError('backends-not-replaced', { why: `There is no database "${database}".` });
    const missing = [...snapshot.gaps.missingProxies];
    const results = await Promise.all(
      snapshot.workers.map(worker =>
        replaceBackends(worker, database ?? null).catch(
          ({ message }: Error) => void missing.push(`${worker.proxy} (${message})`),
        ),
      ),
    );
    const count = (key: keyof Replacement): number => results.reduce((sum, each) => sum + (each?.[key] ?? 0), 0);
    const message = [
      `Closed ${pluralize(count('closed'), 'pooled backend')}.`,
      count('inUse') > 0 &&
        `${count('inUse')} more serve only their present client, and close after its transaction, pinned session or next ten seconds of writes.`,
      count('kept') > 0 &&
        `${count('kept')} stayed open for connected clients that can get no other, as after a new password or on a full server.`,
      ...missing.map(proxy => `Proxy ${proxy} did not answer.`),
    ]
      .filter(Boolean)
      .join(' ');
    if (missing.length > 0) throw new UnderstudyError('backends-not-replaced', { why: message });
    return { message };
  }
}

function describeCount(action: ActivityAction, count: number, verb: string): string {
  const plural = count === 1 ? '' : 's';
  return `${count} ${action === 'cancel' ? `statement${plural} ${verb} cancelled` : `client${plural} ${verb} terminated`}.`;
}

/** Returns why the session with this ID cannot be stopped, or null if it can. */
function checkId(
  id: string,
  matching: readonly SessionActivity[],
  { action, listedAs }: StopRequest,
  snapshot: ActivitySnapshot,
): string | null {
  const [session, namesake] = matching.filter(each => hasId(each, id));
  if (namesake) return 'two proxies have a client with this ID. Add --address';
  if (session && listedAs && hasMovedOn(session, listedAs, action))
    return 'it has gone on with other work since it was listed';
  if (session) return findRefusal(session, action, snapshot);
  if (snapshot.sessions.some(each => hasId(each, id))) return 'it does not match the other options';
  if (snapshot.backends.has(id)) return 'the process serves no client';
  const gaps = describeActivityGaps(snapshot.gaps);
  return gaps === '' ? 'it has ended' : `it is not listed. ${gaps.slice(0, -1)}`;
}

function findRefusal(session: SessionActivity, action: ActivityAction, { backends }: ActivitySnapshot): string | null {
  if (session.proxy === null && session.backends.some(key => backends.get(key)?.kind === 'protected'))
    return 'it belongs to Understudy or to PostgreSQL itself';
  if (action === 'terminate') return null;
  if (session.state !== 'active') return 'it runs no statement, so only terminate ends it';
  // A cancel would make PostgreSQL acknowledge a commit that no standby has (SyncRepWaitForLSN in syncrep.c).
  return session.waitEvent === 'IPC:SyncRep' ? 'it has committed, and waits for a synchronous standby' : null;
}

/** Returns the name that no server knows, if any. An operator who has misspelled a role must not believe it unused. */
async function findUnknownName(
  { servers }: ActivitySnapshot,
  { role, database }: ClientFilter,
): Promise<string | null> {
  if ((role ?? database) === undefined) return null;
  const sql = buildUnknownNameSql(role, database);
  const unknown = await Promise.all(servers.map(({ query }) => query(sql, QUERY_TIMEOUT_MS).catch(() => null)));
  return unknown.every(Boolean) ? (unknown[0] ?? null) : null;
}

/** A whole role or database loses its unlisted connections too, so that it can be dropped or renamed. */
async function closePooledBackends(snapshot: ActivitySnapshot, request: StopRequest): Promise<void> {
  const { action, dryRun: _, role, database, ...others } = request;
  if (action === 'cancel' || Object.values(others).some(value => value !== undefined)) return;
  const targets = [...snapshot.backends.values()]
    .filter(each => each.role === (role ?? each.role) && each.database === (database ?? each.database))
    .map(backend => ({ backend, unchanged: 'transaction' as const }));
  await signalBackends(snapshot, action, targets);
}
