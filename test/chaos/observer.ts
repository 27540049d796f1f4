// Records the status and the events of a cluster during a chaos run, and which member commits a client's writes.

import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import type { ClusterEvent } from '../../packages/core/src/cluster/events.ts';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import type { Commit, StatusClaims, StatusSample } from './status-checker.ts';

const INTERVAL_MS = 250;
const REQUEST_TIMEOUT_MS = 3000;

/** The HTTP API of one member, or of the supervisor of all members if `member` is null. */
export interface Api {
  readonly member: string | null;
  readonly httpPort: number;
}

function request({ httpPort }: Api, path: string, method = 'GET'): Promise<Response> {
  return fetch(`http://127.0.0.1:${httpPort}${path}`, { method, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
}

/** Rejects unless the API answers with 200 within three seconds. */
export async function getJson<T>(api: Api, path: string): Promise<T> {
  const response = await request(api, path);
  if (!response.ok) throw new Error(`${path} was answered with ${response.status}: ${await response.text()}`);
  return (await response.json()) as T;
}

export class Observer {
  readonly samples: StatusSample[] = [];
  readonly commits: Commit[] = [];
  readonly #apis: readonly Api[];
  readonly #pool: pg.Pool;
  /** Each member's log also has the events of the others, under other IDs. */
  readonly #eventsByContent = new Map<string, ClusterEvent>();
  readonly #running: Promise<void>[] = [];
  #stopped = false;

  constructor(url: string, apis: readonly Api[]) {
    this.#apis = apis;
    this.#pool = new pg.Pool({ connectionString: url, max: 1 }).on('error', () => undefined);
  }

  async start({ members }: StatusDocument): Promise<void> {
    await this.#pool.query('create table heartbeats(port int)');
    for (const api of this.#apis) this.#repeat(() => this.#sample(api));
    this.#repeat(async () => {
      // The workload judges errors. Here an error only means that there was no commit.
      const { rows } = await this.#pool
        .query<{ port: number }>('insert into heartbeats values (inet_server_port()) returning port')
        .catch(() => ({ rows: [] }));
      for (const { port } of rows)
        this.commits.push({ atMs: performance.now(), member: members.find(member => member.port === port)!.id });
    });
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#running);
    await this.#pool.end();
  }

  /** Returns all events so far, oldest first. Call it after each fault, because an API keeps only the latest ones. */
  async collectEvents(): Promise<ClusterEvent[]> {
    for (const api of this.#apis)
      for (const event of (await getJson<{ events: ClusterEvent[] }>(api, '/events?limit=500')).events)
        this.#eventsByContent.set(`${event.atMs} ${event.member} ${event.message}`, event);
    return [...this.#eventsByContent.values()].sort((a, b) => a.atMs - b.atMs);
  }

  #repeat(step: () => Promise<void>): void {
    const run = async (): Promise<void> => {
      while (!this.#stopped) await Promise.all([step(), sleep(INTERVAL_MS)]);
    };
    this.#running.push(run());
  }

  async #sample(api: Api): Promise<void> {
    const atMs = performance.now();
    const [answer, primaryCheck] = await Promise.all([
      getJson<StatusDocument>(api, '/status').then(toClaims, (error: { cause?: { code?: string } }) =>
        error.cause?.code === 'ECONNREFUSED' ? ('absent' as const) : ('silent' as const),
      ),
      api.member === null ? null : request(api, '/primary', 'HEAD').catch(() => ({ ok: false })),
    ]);
    this.samples.push({
      source: api.member ?? 'the supervisor',
      atMs,
      answer,
      passesPrimaryCheck: primaryCheck?.ok ?? null,
    });
  }
}

function toClaims({ verdict, primary, summary, durability, members }: StatusDocument): StatusClaims {
  const blamed = members.filter(({ state }) => ['stopped', 'failed', 'unreachable'].includes(state)).map(m => m.id);
  return { verdict, primary, summary, areWritesBlocked: durability.blocked === true, blamed };
}
