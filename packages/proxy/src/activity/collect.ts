// Asks the routers and the servers, and builds the list of clients from their answers.

import {
  type ActivityGaps,
  BACKENDS_SQL,
  joinActivity,
  type MemberBackend,
  type ReportedClient,
  type ServerBackend,
  type SessionActivity,
  type WorkerActivity,
} from '@understudy/core/activity';
import type { ClientsRequest, ClientsResponse, RouterSource, ServerSource } from './sources.ts';

export const QUERY_TIMEOUT_MS = 3000;
/** The most clients in one message. */
export const PAGE_SIZE = 200;
const MAX_PAGES = 1000;

export interface AnsweringWorker extends WorkerActivity {
  readonly router: RouterSource;
}

export interface ActivitySnapshot {
  readonly sessions: readonly SessionActivity[];
  /** By `MEMBER/PID`. */
  readonly backends: ReadonlyMap<string, MemberBackend>;
  /** The sources that have answered. */
  readonly workers: readonly AnsweringWorker[];
  readonly servers: readonly ServerSource[];
  readonly gaps: ActivityGaps;
}

/** A source that fails is left out, and named in the result's `gaps`. */
export async function collectActivity(
  routers: readonly RouterSource[],
  servers: readonly ServerSource[],
): Promise<ActivitySnapshot> {
  const [missingMembers, missingProxies] = [new Set<string>(), new Set<string>()];
  const recordIn =
    (missing: Set<string>, name: string) =>
    ({ message }: Error): [] => {
      missing.add(`${name} (${message})`);
      return [];
    };
  const found = await Promise.all(routers.map(each => findWorkers(each, recordIn(missingProxies, each.name))));
  const distinct = found.flat().filter((each, i, all) => all.findIndex(o => o.instance === each.instance) === i);

  const backends = new Map<string, MemberBackend>();
  const readBackends = async (server: ServerSource): Promise<ServerSource> => {
    const { member } = server;
    const rows = JSON.parse((await server.query(BACKENDS_SQL, QUERY_TIMEOUT_MS)) ?? '') as ServerBackend[];
    for (const row of rows)
      backends.set(`${member}/${row.pid}`, {
        ...row,
        member,
        statement: Buffer.from(row.statement, 'base64').toString(),
      });
    return server;
  };
  const answering = await Promise.all(
    servers.map(each => readBackends(each).catch(recordIn(missingMembers, each.member))),
  );

  const workers = (
    await Promise.all(distinct.map(each => readClients(each).catch(recordIn(missingProxies, each.router.name))))
  ).flat();
  return {
    sessions: joinActivity({ workers, backends, hasAllRouters: missingProxies.size === 0 }),
    backends,
    workers,
    servers: answering.flat(),
    gaps: { missingMembers: [...missingMembers], missingProxies: [...missingProxies] },
  };
}

/** Rejects if the worker does not answer. */
export async function askWorker(router: RouterSource, request: ClientsRequest): Promise<ClientsResponse> {
  const response = await router.ask(request);
  if (response === null) throw new Error(`worker ${request.workerIndex + 1} is silent`);
  return response;
}

type FoundWorker = ClientsResponse & { readonly router: RouterSource; readonly workerIndex: number };

async function findWorkers(router: RouterSource, onError: (error: Error) => []): Promise<FoundWorker[]> {
  const find = (workerIndex: number): Promise<FoundWorker[]> =>
    askWorker(router, { kind: 'list-backends', workerIndex }).then(each => [{ ...each, router, workerIndex }], onError);
  const [first] = await find(0);
  if (first === undefined) return [];
  return [first, ...(await Promise.all(Array.from({ length: first.workerCount - 1 }, (_, i) => find(i + 1)))).flat()];
}

async function readClients({ router, workerIndex, proxy, holders = [] }: FoundWorker): Promise<AnsweringWorker> {
  const { holders: holdersAfter = [] } = await askWorker(router, { kind: 'list-backends', workerIndex });
  const clients: ReportedClient[] = [];
  for (let pages = 0, after = 0; pages < MAX_PAGES; pages++) {
    const page = await askWorker(router, { kind: 'list-clients', workerIndex, after });
    clients.push(...(page.clients ?? []));
    if (page.next === undefined)
      return { router, proxy, worker: workerIndex + 1, clients, holdersBefore: holders, holdersAfter };
    after = page.next;
  }
  throw new Error(`a worker has more than ${MAX_PAGES * PAGE_SIZE} clients`);
}
