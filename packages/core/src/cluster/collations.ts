// Decides which servers may use the cluster's indexes. An index on text is sorted by the C library or by ICU. With
// another version of that library, a scan can miss rows and a write can add duplicates, without any error.
//
// The state names the versions with which the indexes were built. A replica with other versions streams and
// acknowledges commits, but serves no reads. A primary with other versions rebuilds the indexes before routers use it.

import { parseLsn } from './lsn.ts';
import type { ClusterState, CollationLibrary, CollationVersions, MemberReport } from './state.ts';

const COLLATION_LIBRARIES: readonly CollationLibrary[] = ['libc', 'icu'];
/** The state's version of a library during a rebuild. No server has it, so the next primary starts over. */
export const MIXED_VERSIONS = 'mixed';

type State = Pick<ClusterState, 'collations' | 'standby'>;
type Report = MemberReport | null | undefined;

/** Returns the versions with which the indexes in the member's data were built, as far as they are known. */
export function findIndexVersions({ collations, standby }: State, member: Report, primary: Report): CollationVersions {
  if (collations === undefined || standby) return primary?.collations ?? {};
  const { rebuilt } = collations;
  const server = member?.server;
  if (!rebuilt || (server?.kind !== 'primary' && server?.kind !== 'replica')) return collations;
  // A failover may have lost the last rebuild, and a replica may not have replayed it yet.
  const lsn = parseLsn(rebuilt.lsn);
  const isInHistory =
    server.timeline === rebuilt.timeline ||
    server.history.some(({ timeline, endLsn }) => timeline === rebuilt.timeline && endLsn >= lsn);
  const isReplayed = server.kind === 'primary' || (server.replayLsn ?? 0n) >= lsn;
  return isInHistory && isReplayed ? collations : { libc: MIXED_VERSIONS, icu: MIXED_VERSIONS };
}

/** Returns the member's libraries whose version is not known to be that of its indexes. */
export function listChangedLibraries(state: State, member: Report, primary: Report): readonly CollationLibrary[] {
  const expected = findIndexVersions(state, member, primary);
  return COLLATION_LIBRARIES.filter(name => member?.collations?.[name] && member.collations[name] !== expected[name]);
}

/** True if the member has another version of a library that a database uses, or may use. */
export const hasOtherCollations = (state: State, member: Report, primary: Report): boolean =>
  listChangedLibraries(state, member, primary).some(name => member?.usedLibraries?.includes(name) ?? true);

/** True unless the replica is known to sort text as its indexes do. */
export const mayHaveOtherCollations = (state: State, member: Report, primary: Report): boolean =>
  member?.collations === null || hasOtherCollations(state, member, primary);

/** True until the primary has compared its libraries with the state's, and has rebuilt the indexes if they differ. */
export const awaitsIndexRebuild = (state: State, primary: Report): boolean =>
  state.collations !== undefined &&
  (primary?.collations === null || listChangedLibraries(state, primary, primary).length > 0);
