// Lists what runs on all members, with the clients behind the routers, and cancels or terminates it.

import { type ClientFilter, type MemberId, OWN_ROLES, UnderstudyError } from '@understudy/core/cluster';
import { SerialQueue } from '@understudy/os';
import { type Endpoint, type QueryRow, redactStatement, withConnection } from '@understudy/postgres/client';
import { parseStartupProcess, STARTUP_PROCESS_SQL } from '@understudy/postgres/instance';
import type { BackendClient } from '@understudy/proxy';
import pg from 'pg';
import { describeClientFilter } from '../api/activity.ts';
import type { ActivityController, OperationResult } from '../api/facade.ts';
import type { ActivityAction, ActivityResponse, MemberStatus, SessionActivity } from '../api/types.ts';
import { formatHostPort } from '../cluster-dir/ports.ts';
import type { AskRouters } from '../proxy/messages.ts';
import type { OperationContext } from './context.ts';

const OPTIONS = { timeoutMs: 3000 };
const IS_USERS_ROLE_SQL = `coalesce(usename, '') NOT IN (${OWN_ROLES.map(pg.escapeLiteral).join()})`;
const IS_USERS_SQL = `backend_type IN ('client backend', 'autovacuum worker') AND ${IS_USERS_ROLE_SQL}`;
const STARTED_AT_SQL = 'coalesce(xact_start, state_change, backend_start)';
/** Tells one transaction of a backend from the next, which in a pool may be another client's. */
const TAG_SQL = `right(to_hex((extract(epoch FROM ${STARTED_AT_SQL}) * 1000000)::int8), 5)`;
const SESSIONS_SQL = `SELECT pid, ${TAG_SQL} AS tag, usename, datname, application_name, host(client_addr) AS host, client_port,
    state, wait_event_type || ':' || wait_event AS wait, query, ${IS_USERS_SQL} AS is_users,
    extract(epoch FROM now() - ${STARTED_AT_SQL}) * 1000 AS age_ms,
    CASE WHEN wait_event_type = 'Lock' THEN array_to_string(pg_blocking_pids(pid), ',') END AS blocked_by
  FROM pg_stat_activity WHERE backend_type NOT IN ('startup', 'parallel worker')`;

export class ClusterActivity implements ActivityController {
  readonly #context: OperationContext;
  readonly #endpointOf: (member: MemberStatus) => Endpoint;
  readonly #askRouters: AskRouters;
  #pendingList: Promise<ActivityResponse> | null = null;

  constructor(context: OperationContext, endpointOf: (member: MemberStatus) => Endpoint, askRouters: AskRouters) {
    this.#context = context;
    this.#endpointOf = endpointOf;
    const queue = new SerialQueue();
    this.#askRouters = request => queue.run(() => askRouters(request));
  }

  /** Concurrent callers share one result, which limits the load on routers and servers. */
  list(): Promise<ActivityResponse> {
    this.#pendingList ??= this.#list().finally(() => {
      this.#pendingList = null;
    });
    return this.#pendingList;
  }

  async #list(): Promise<ActivityResponse> {
    const { members } = this.#context.status;
    const askedAtMs = performance.now();
    const { clients, isComplete } = await this.#askRouters({ kind: 'backend-clients' });
    const results = await Promise.allSettled(
      members.map(async member => {
        const [rows = [], [startup] = []] = await this.#query(member, `${SESSIONS_SQL}; ${STARTUP_PROCESS_SQL}`);
        const clientsByPid = new Map(clients.filter(each => each.member === member.id).map(each => [each.pid, each]));
        const clientsAgeMs = performance.now() - askedAtMs;
        // A transaction that began after the routers were asked may belong to the connection's next client.
        return describeSessions(member.id, rows, startup, (pid, ageMs) =>
          ageMs >= clientsAgeMs ? clientsByPid.get(pid) : undefined,
        );
      }),
    );
    return {
      sessions: results
        .flatMap(each => (each.status === 'fulfilled' ? each.value : []))
        .sort((a, b) => b.ageMs - a.ageMs),
      missingMembers: members.filter((_, i) => results[i]!.status === 'rejected').map(({ id }) => id),
      hasAllClients: isComplete,
    };
  }

  async stop(action: ActivityAction, id: string): Promise<OperationResult> {
    const refusal = (why: string): UnderstudyError => new UnderstudyError('session-not-stopped', { id, why });
    const [, memberId, pid, tag] = /^([^/]+)\/(\d{1,9})(?:\/([0-9a-f]+))?$/.exec(id) ?? [];
    const member = this.#context.status.members.find(each => each.id === memberId);
    if (member === undefined) throw refusal('an ID begins with a member and a process, such as n1/4711');
    // A cancel would make PostgreSQL acknowledge a commit that no standby has (SyncRepWaitForLSN in syncrep.c).
    const cancelRefusals = `WHEN state LIKE 'idle%' THEN 'it runs no statement, so only terminate ends it'
      WHEN wait_event = 'SyncRep' THEN 'it has committed, and waits for a synchronous standby'`;
    const [[row] = []] = await this.#query(
      member,
      `SELECT CASE WHEN NOT (${IS_USERS_SQL}) THEN 'it belongs to Understudy or to PostgreSQL itself'
         ${action === 'cancel' ? cancelRefusals : ''} WHEN NOT pg_${action}_backend(pid) THEN 'it has ended' END AS refusal
       FROM pg_stat_activity WHERE pid = ${pid} ${tag === undefined ? '' : `AND ${TAG_SQL} = '${tag}'`}`,
    ).catch((error: Error) => {
      throw refusal(`${member.id} does not answer (${error.message})`);
    });
    if (row?.['refusal'] !== null) throw refusal(row?.['refusal'] ?? 'it has ended');
    const process = `process ${pid} on ${member.id}`;
    const message =
      action === 'cancel' ? `The statement of ${process} was cancelled.` : `The session of ${process} was terminated.`;
    return { ...this.#context.buildResult(message), member: member.id };
  }

  async terminateClients(filter: ClientFilter): Promise<OperationResult> {
    const { role, database } = filter;
    const id = describeClientFilter(filter);
    const refusal = (why: string): UnderstudyError => new UnderstudyError('clients-not-terminated', { id, why });
    if (OWN_ROLES.includes(role ?? '')) throw refusal('the role belongs to Understudy');
    // The routers come first, because they would open new connections for their clients.
    const { terminated = 0, isComplete } = await this.#askRouters({ kind: 'terminate', filter });
    const matches = (column: string, name: string | undefined): string =>
      name === undefined ? 'true' : `${column} = ${pg.escapeLiteral(name)}`;
    const sql = `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
      WHERE backend_type IN ('client backend', 'walsender') AND ${IS_USERS_ROLE_SQL} AND pid <> pg_backend_pid()
        AND ${matches('usename', role)} AND ${matches('datname', database)};
      SELECT 'role' AS kind WHERE NOT EXISTS (SELECT FROM pg_roles WHERE ${matches('rolname', role)})
      UNION ALL SELECT 'database' WHERE NOT EXISTS (SELECT FROM pg_database WHERE ${matches('datname', database)})`;
    const { members } = this.#context.status;
    const results = await Promise.allSettled(members.map(member => this.#query(member, sql)));
    const answers = results.flatMap(each => (each.status === 'fulfilled' ? [each.value] : []));
    const backends = answers.flatMap(([ended = []]) => ended).length;
    const counts = `clients of routers: ${terminated}, server processes: ${backends}`;
    const missing = members.filter((_, i) => results[i]!.status === 'rejected').map(member => member.id);
    if (!isComplete) missing.push('a router');
    if (missing.length > 0)
      throw refusal(`${missing.join(' and ')} did not answer. The others have ended theirs (${counts})`);
    if (terminated + backends > 0)
      return this.#context.buildResult(`The sessions of ${id} were terminated (${counts}).`);
    const unknown = answers.map(([, rows]) => rows?.[0]?.['kind']);
    if (unknown.every(Boolean)) throw refusal(`nothing matched, and there is no such ${unknown[0]}`);
    return this.#context.buildResult(`Nothing matched: there is no session of ${id}.`);
  }

  #query(member: MemberStatus, sql: string): Promise<readonly (readonly QueryRow[])[]> {
    return withConnection(this.#endpointOf(member), OPTIONS, connection => connection.query(sql));
  }
}

/** Returns the users' sessions that are not idle, and any other session that blocks something. */
function describeSessions(
  member: MemberId,
  rows: readonly QueryRow[],
  startup: QueryRow | undefined,
  findClient: (pid: number, ageMs: number) => BackendClient | undefined,
): readonly SessionActivity[] {
  const conflict = parseStartupProcess(startup)?.conflict;
  const replayBlockers = conflict?.pids.slice(0, conflict.isCertain ? undefined : 1) ?? [];
  const waiters = rows.flatMap(row =>
    row['blocked_by'] ? { pid: Number(row['pid']), blockers: new Set(row['blocked_by'].split(',').map(Number)) } : [],
  );
  return rows.flatMap((row): SessionActivity | [] => {
    const pid = Number(row['pid']);
    const blocks = waiters.filter(({ blockers }) => blockers.has(pid)).map(waiter => waiter.pid);
    const blocksReplay = !replayBlockers.includes(pid) ? 'no' : conflict?.isCertain ? 'yes' : 'probably';
    if ((row['is_users'] !== 't' || row['state'] === 'idle') && blocks.length === 0 && blocksReplay === 'no') return [];
    const ageMs = Math.max(0, Math.round(Number(row['age_ms'])));
    const client = findClient(pid, ageMs);
    return {
      id: `${member}/${pid}/${row['tag']}`,
      member,
      pid,
      clientAddress:
        client?.address ?? (row['host'] ? formatHostPort(row['host'], Number(row['client_port'])) : 'local'),
      application: client?.application ?? row['application_name'] ?? '',
      role: row['usename'] ?? '',
      database: row['datname'] ?? '',
      ageMs,
      state: row['state'] ?? '',
      waitEvent: row['state'] === 'active' ? (row['wait'] ?? null) : null,
      blocks,
      blocksReplay,
      statement: redactStatement(row['query'] ?? ''),
    };
  });
}
