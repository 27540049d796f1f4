// Asks the servers for missing libraries before a switchover. The agents notice a new extension only after some
// seconds, and a switchover may follow a migration at once.

import type { MemberId } from '@understudy/core/cluster';
import { type Endpoint, withConnection } from '@understudy/postgres/client';
import {
  findMissingNeededLibraries,
  listOpenDatabases,
  readFunctionLibraries,
  readPreloadedLibraries,
} from '@understudy/postgres/instance';

const QUERY_TIMEOUT_MS = 2000;
/** No further database is visited after this time. */
const VISITS_TIMEOUT_MS = 5000;
const CONCURRENT_VISITS = 4;

export interface LibraryProbeResult {
  /** The missing libraries of each member that has answered. */
  readonly missing: ReadonlyMap<MemberId, readonly string[]>;
  /** The first reason why the result may be incomplete, or null. */
  readonly problem: string | null;
}

/** Never rejects, because a switchover must stay possible while the primary has a fault. */
export async function probeLibraries(
  primary: Endpoint,
  members: readonly { readonly id: MemberId; readonly host: string; readonly port: number }[],
): Promise<LibraryProbeResult> {
  const options = { timeoutMs: QUERY_TIMEOUT_MS };
  let problem: string | null = null;
  const recordProblem = ({ message }: Error): [] => {
    problem ??= message;
    return [];
  };
  const [databases = [], preloaded = []] = await withConnection(
    primary,
    options,
    async connection => [await listOpenDatabases(connection), await readPreloadedLibraries(connection)] as const,
  ).catch(recordProblem);
  const [pending, needed] = [[...databases], new Set(preloaded)];
  const deadlineAtMs = performance.now() + VISITS_TIMEOUT_MS;
  const visitPending = async (): Promise<void> => {
    while (pending.length > 0 && performance.now() < deadlineAtMs)
      for (const name of await readFunctionLibraries(primary, pending.pop()!, QUERY_TIMEOUT_MS).catch(recordProblem))
        needed.add(name);
  };
  await Promise.all(Array.from({ length: CONCURRENT_VISITS }, visitPending));
  if (pending.length > 0) problem ??= `${pending.length} databases were not read in time`;
  const missing = new Map<MemberId, readonly string[]>();
  await Promise.all(
    (needed.size === 0 ? [] : members).map(({ id, host, port }) =>
      withConnection({ ...primary, host, port }, options, async connection => {
        missing.set(id, await findMissingNeededLibraries(connection, [...needed].sort()));
      }).catch(recordProblem),
    ),
  );
  return { missing, problem };
}
