// Decides how a member bootstraps a multi-machine cluster when etcd is empty: create the initial state, optionally with data from an archive, or wait.

import { randomUUID } from 'node:crypto';
import { existsSync } from 'node:fs';
import { type ClusterState, UnderstudyError } from '@understudy/core/cluster';
import type { AgentOptions } from '../agent/messages.ts';
import { prepareServer } from '../agent/server-spec.ts';
import { bytesOfCopy } from '../archive/room.ts';
import { readControlFile } from '../postgres/control-file.ts';
import { removeMember } from '../postgres/remove-member.ts';
import { writeDurably } from '../store/durable-file.ts';
import { archiveSpec, requireOwnArchive } from '../supervisor/archive.ts';
import { requireSpace } from '../supervisor/directory.ts';
import { durabilityOf, initialState } from '../supervisor/members.ts';
import { findOrigin, restoreOrigin, titleOf } from '../supervisor/origin.ts';
import type { ClusterPaths } from '../supervisor/paths.ts';
import type { Programs } from '../supervisor/programs.ts';
import type { ProgressListener } from '../supervisor/progress.ts';
import { readGenerations } from '../supervisor/secrets.ts';
import { standbyState } from '../supervisor/standby-source.ts';
import { joined, specOf } from './membership.ts';
import type { Beginning } from './open-store.ts';
import type { ServiceSettings } from './settings.ts';
import { readRemembered } from './state-copy.ts';

interface MemberPlace extends Programs {
  readonly paths: ClusterPaths;
  readonly agent: AgentOptions;
}

/** Returns what this member does if etcd has no cluster. `onProgress` receives descriptions of slow steps. */
export function beginningOf(config: ServiceSettings, place: MemberPlace, tell: (what: string) => void, stop: AbortSignal): Beginning {
  const { name, restore, settings } = config;
  // A former member must not create a new cluster: that would lose data that only the other members have.
  const { copy, promisedTerm } = readRemembered(place.paths, name);
  if (promisedTerm > 0 || (copy?.rule && existsSync(place.agent.directory)))
    return {
      kind: 'wait',
      why: `etcd has no cluster, but ${name} was a member of one. If etcd has lost its data, run \`understudy machine recover\` on one machine`,
    };
  if (restore !== null && restore.by !== name) return { kind: 'wait', why: `${restore.by} has not restored the data yet` };
  const state = async (): Promise<ClusterState> => {
    const empty = { ...initialState(settings.cluster, [], durabilityOf(settings)), ...standbyState(settings) };
    // Once the state has a system identifier, no member runs initdb.
    const systemId = restore && (await restoreData(config, restore, place, tell, stop));
    return joined({ ...empty, id: randomUUID(), systemId, secretsGeneration: readGenerations(config.secrets).generation }, specOf(config));
  };
  return { kind: 'begin', state };
}

/** Restores the member's data directory from the archive and returns its system identifier. Throws `archive-unusable`, `archive-foreign` or `moment-unreachable`. */
async function restoreData(
  { settings }: ServiceSettings,
  { from, at }: NonNullable<ServiceSettings['restore']>,
  { paths, agent, provider, account }: MemberPlace,
  tell: (what: string) => void,
  signal: AbortSignal,
): Promise<string> {
  await requireOwnArchive(archiveSpec(undefined, settings));
  const origin = await findOrigin({ kind: 'archive', from, moment: at });
  // Data left by an earlier attempt may be for another recovery target. No cluster has used it, so it is safe to remove.
  if (existsSync(paths.copying)) await removeMember(agent.directory);
  const spec = await prepareServer(agent, provider, account, null);
  if (existsSync(spec.paths.dataDirectory)) throw new UnderstudyError('restore-into-existing', { path: paths.root });
  if (origin.kind === 'archive') requireSpace(paths.root, 1, await bytesOfCopy(origin.archive, origin.plan));
  writeDurably(paths.copying, `${titleOf(origin)}\n`);
  const progress: ProgressListener = step => {
    if (step.kind === 'step' && (step.state === 'begin' || step.state === 'done')) tell(step.message);
  };
  await restoreOrigin(spec, origin, { progress, timeline: null, paths, signal });
  return (await readControlFile(spec.paths.dataDirectory)).systemId;
}
