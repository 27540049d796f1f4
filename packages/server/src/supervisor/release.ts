// Implements `understudy release`: stops managing the servers and leaves them running as plain PostgreSQL.

import { type ClusterState, type MemberId, UnderstudyError } from '@understudy/core/cluster';
import { releaseRefusal } from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import { type AdoptedServer, isManaged } from './adopted-server.ts';
import type { Desk } from './desk.ts';
import type { ClusterPaths } from './paths.ts';
import { removeReplica } from './replica-operations.ts';

/** Returns the error that prevents a release in this state, or null. `keptMember` is the only member that will remain, or null if all remain. */
export function refusalOfRelease(desk: Desk, state: ClusterState, kept: MemberId | null): UnderstudyError | null {
  if (state.paused) return new UnderstudyError('cluster-paused');
  if (state.intent) return new UnderstudyError('intent-pending', { kind: state.intent.kind });
  const why =
    kept !== null && state.rule?.primary !== kept
      ? `your own server, ${kept}, is not the primary. Run \`understudy switchover --to ${kept}\` first`
      : releaseRefusal(state, desk.heard);
  return why === null ? null : new UnderstudyError('release-refused', { why });
}

/** Turns every member into a plain server. If a release is already in progress, waits for the remaining members. Throws the refusal, or `timed-out`. */
export async function releaseMembers(desk: Desk, timeoutMs: number): Promise<OperationResult> {
  await desk.change(state => {
    if (state.released) return state;
    const refusal = refusalOfRelease(desk, state, null);
    if (refusal) throw refusal;
    return { ...state, released: { atMs: Date.now(), done: [] } };
  }, 'An operator asked to release the cluster.');
  const left = (): readonly MemberId[] => Object.keys(desk.state.members).filter(id => !desk.state.released?.done.includes(id));
  await desk.until(() => left().length === 0, `The release of all members (${left().join(', ')})`, timeoutMs);
  return desk.done(
    'The cluster was released. Its servers continue as a plain primary and plain replicas, and the services of its members end.',
  );
}

/** Returns an adopted server to the user. The replicas are removed first: nothing would restart them, and their slots would fill the server's disk. Throws like `releaseMembers`. */
export async function releaseAdoptedServer(
  desk: Desk,
  paths: ClusterPaths,
  server: AdoptedServer,
  timeoutMs: number,
): Promise<OperationResult> {
  await desk.change(state => {
    if (state.released) return state;
    const refusal = refusalOfRelease(desk, state, server.member);
    if (refusal) throw refusal;
    return { ...state, durability: { ...state.durability, whenAlone: 'continue' } };
  }, 'An operator asked to release the cluster: writes must continue without replicas.');
  for (const id of Object.keys(desk.state.members)) if (id !== server.member) await removeReplica(desk, id, null, timeoutMs);
  await releaseMembers(desk, timeoutMs);
  await desk.until(() => !isManaged(paths, server), `The release of ${server.member}`, timeoutMs);
  return desk.done(
    `Your server in ${server.dataDirectory} keeps running without Understudy. \`understudy destroy\` deletes what is left of the cluster.`,
  );
}
