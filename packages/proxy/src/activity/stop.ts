// Cancels or terminates sessions, and then lists them again to see which have really ended.

import { setTimeout as sleep } from 'node:timers/promises';
import {
  type ActivityAction,
  buildSignalSql,
  type MemberBackend,
  type SessionActivity,
  type SignalTarget,
  type StopRequest,
} from '@understudy/core/activity';
import {
  type ActivitySnapshot,
  type AnsweringWorker,
  askWorker,
  collectActivity,
  PAGE_SIZE,
  QUERY_TIMEOUT_MS,
} from './collect.ts';

/** The pauses before each check that the sessions have ended. */
const CHECK_DELAYS_MS = [20, 100, 400, 1000, 2000];

export interface StopOutcome {
  readonly stopped: number;
  /** The sessions that were not seen to end. The rest had ended or moved on before the signal took effect. */
  readonly remaining: readonly SessionActivity[];
}

/** Two proxies may issue the same ID. A direct connection's ID depends on whether all routers have answered. */
const getKey = ({ id, proxy, clientAddress, backends }: SessionActivity): string =>
  proxy === null ? `${backends}` : `${id} ${clientAddress}`;

export async function stopSessions(
  snapshot: ActivitySnapshot,
  sessions: readonly SessionActivity[],
  request: StopRequest,
): Promise<StopOutcome> {
  const { action } = request;
  const dependsOnStatement = action === 'cancel' || request.idleForMs !== undefined;
  const dependsOnTransaction = request.listedAs !== undefined || request.blocking || request.inTransaction;
  const unchanged = dependsOnStatement ? 'statement' : dependsOnTransaction ? 'transaction' : 'process';
  // The routers come first, because they would open new connections for their clients.
  const clients = (
    await Promise.all(snapshot.workers.map(each => signalClients(each, sessions, action, unchanged)))
  ).flat();
  const others = sessions.filter(({ proxy }) => proxy === null);
  const toTargets = ({ id, proxy, backends }: SessionActivity): MemberTarget[] =>
    backends.flatMap<MemberTarget>(key => {
      if (proxy !== null) return { backend: snapshot.backends.get(key) ?? toNewBackend(key), unchanged: 'process' };
      const backend = snapshot.backends.get(key);
      // A backend that is not known to be a direct connection may serve another client in its next transaction.
      const mayBePooled = id !== key && unchanged === 'process';
      return backend ? { backend, unchanged: mayBePooled ? 'transaction' : unchanged } : [];
    });
  // A router only closes its client's connections and cancels their statements, which a function can ignore.
  const withBackends = action === 'terminate' ? [...clients, ...others] : others;
  const changed = await signalBackends(snapshot, action, withBackends.flatMap(toTargets));
  const signalled = [...clients, ...others.filter(({ backends }) => !backends.some(key => changed.has(key)))];

  let remaining = signalled;
  let missed = 0;
  for (const delayMs of CHECK_DELAYS_MS) {
    if (remaining.length === 0) break;
    await sleep(delayMs);
    const later = await collectActivity([...new Set(snapshot.workers.map(each => each.router))], snapshot.servers);
    const listed = new Map(later.sessions.map(each => [getKey(each), each]));
    const outlived = new Set(
      later.workers.flatMap(each => each.clients.filter(c => c.hasOutlivedCancel).map(c => c.id)),
    );
    remaining = remaining.filter(session => {
      const now = listed.get(getKey(session));
      if (!hasAnswered(later, session, snapshot)) return true;
      if (action === 'terminate')
        return now !== undefined || session.backends.some(key => later.backends.has(key) && !changed.has(key));
      if (now?.stateTag === session.stateTag) return true;
      if (outlived.has(session.id)) missed += 1;
      return false;
    });
    if (later.gaps.missingMembers.length + later.gaps.missingProxies.length > 0) break;
  }
  return { stopped: signalled.length - remaining.length - missed, remaining };
}

/** True if the session's absence from `later` would prove something. */
function hasAnswered(later: ActivitySnapshot, session: SessionActivity, earlier: ActivitySnapshot): boolean {
  const members = session.backends.flatMap(key => earlier.backends.get(key)?.member ?? []);
  return (
    members.every(member => later.servers.some(each => each.member === member)) &&
    (session.proxy === null || later.workers.some(each => serves(each, session)))
  );
}

const serves = ({ proxy, worker }: AnsweringWorker, session: SessionActivity): boolean =>
  session.proxy === proxy && session.worker === worker;

/**
 * Resolves to the worker's clients among `sessions` that it has signalled, or may have. Each has the backends that it
 * is known to have held at that moment, because the listed ones may serve other clients by now.
 */
async function signalClients(
  worker: AnsweringWorker,
  sessions: readonly SessionActivity[],
  action: ActivityAction,
  unchanged: SignalTarget['unchanged'],
): Promise<SessionActivity[]> {
  const own = sessions.filter(session => serves(worker, session));
  const signalled: SessionActivity[] = [];
  for (let start = 0; start < own.length; start += PAGE_SIZE) {
    const page = own.slice(start, start + PAGE_SIZE);
    const targets = page.map(({ id, stateTag, transactionTag }) => ({
      id,
      ...{ statement: { stateTag }, transaction: { transactionTag }, process: {} }[unchanged],
    }));
    const request = { kind: 'stop-clients', workerIndex: worker.worker - 1, action, targets } as const;
    const response = await askWorker(worker.router, request).catch(() => null);
    if (response === null) return [...signalled, ...own.slice(start).map(each => ({ ...each, backends: [] }))];
    for (const session of page.filter(({ id }) => response.signalled?.includes(id))) {
      const backends = (response.holders ?? []).filter(([, id]) => id === session.id).map(([key]) => key);
      signalled.push({ ...session, backends });
    }
  }
  return signalled;
}

type MemberTarget = SignalTarget & { readonly backend: Pick<MemberBackend, 'member' | 'kind'> };

/** Describes a backend that a router has opened since the servers were asked. */
function toNewBackend(key: string): MemberTarget['backend'] {
  const slash = key.lastIndexOf('/');
  return {
    member: key.slice(0, slash),
    pid: Number(key.slice(slash + 1)),
    kind: 'user',
    stateTag: '',
    transactionTag: '',
  };
}

/** Resolves to the targets, as `MEMBER/PID`, that their server has found changed or gone. Never rejects. */
export async function signalBackends(
  { servers }: ActivitySnapshot,
  action: ActivityAction,
  targets: readonly MemberTarget[],
): Promise<ReadonlySet<string>> {
  const changed = new Set<string>();
  await Promise.allSettled(
    servers.map(async ({ member, query }) => {
      const own = targets.filter(({ backend }) => backend.member === member && backend.kind !== 'protected');
      if (own.length === 0) return;
      const found = JSON.parse((await query(buildSignalSql(action, own), QUERY_TIMEOUT_MS)) ?? '') as object;
      for (const { backend } of own) if (!(backend.pid in found)) changed.add(`${member}/${backend.pid}`);
    }),
  );
  return changed;
}
