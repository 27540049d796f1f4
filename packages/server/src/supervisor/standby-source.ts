// Reads the settings that describe a standby cluster's source, and checks that the source is reachable and compatible.

import { readFileSync } from 'node:fs';
import {
  addressText,
  type ClusterState,
  parseSource,
  type Settings,
  type SourceFault,
  type SourceSpec,
  type StandbyOf,
  standbySlotName,
  UnderstudyError,
} from '@understudy/core/cluster';
import { withConnection } from '../postgres/connection.ts';
import type { Credentials } from '../postgres/credentials.ts';
import type { Provider } from '../postgres/provider.ts';
import { HOT_STANDBY_DEFAULTS, REPLICATION_ROLE } from '../postgres/settings.ts';
import { lookAtSource, sourceFault, type SourceNeeds } from '../postgres/source.ts';
import type { TlsSources } from '../postgres/tls-files.ts';
import type { SettingSource } from '../settings/load.ts';
import type { Origin } from './origin.ts';
import { readSecrets, type Secrets } from './secrets.ts';

const LOOK_DEADLINE_MS = 5000;

/** Returns the source that a new standby cluster follows, and the secrets of the roles in its data. Both are null for an ordinary cluster. Throws `bad-option` or `state-corrupt`. */
export function standbyOf({ standby }: Settings): { readonly source: SourceSpec | null; readonly secrets: Secrets | null } {
  if (standby.of === null) return { source: null, secrets: null };
  if (standby.secrets === null)
    throw new UnderstudyError('bad-option', {
      option: '--standby-secrets',
      why: 'is missing: the standby needs the passwords in the secrets.json of the source',
      command: 'up',
    });
  return { source: sourceOf(standby.of), secrets: readSecrets(standby.secrets) };
}

/** Returns the `standby` field of a new cluster's state, or an empty object for an ordinary cluster. */
export function standbyState({ standby }: Settings): Pick<ClusterState, 'standby'> {
  return standby.of === null ? {} : { standby: { source: sourceOf(standby.of), sinceMs: Date.now() } };
}

/** Parses the value of --standby-of. Throws `bad-option`. */
export function sourceOf(text: string): SourceSpec {
  const result = parseSource(text);
  if (!result.ok) throw new UnderstudyError('bad-option', { option: '--standby-of', why: result.why, command: 'up' });
  return result.source;
}

/** Reads the password of a dedicated replication role at the source. Returns an empty object if the cluster's own replication password is used. Throws `bad-config`. */
export function sourcePassword({ standby }: Settings): Pick<Credentials, 'source'> {
  if (standby.passwordFile === null) return {};
  try {
    return { source: readFileSync(standby.passwordFile, 'utf8').trim() };
  } catch (error) {
    throw new UnderstudyError('bad-config', { path: standby.passwordFile, why: (error as Error).message }, { cause: error });
  }
}

/** Checks, before anything is created, that the source responds and that this machine's binaries can follow it. Throws `source-unusable`, and the errors of `readStandbySettings`. */
export async function requireSource(settings: Settings, provider: Provider, origin: Origin | null): Promise<void> {
  if (origin !== null)
    throw new UnderstudyError('bad-option', {
      option: origin.kind === 'backup' ? '--from-backup' : '--from',
      why: 'cannot be used with --standby-of, which copies the source',
      command: 'up',
    });
  const { source, secrets } = standbyOf(settings);
  if (source === null || secrets === null) return;
  const limits = Object.entries(HOT_STANDBY_DEFAULTS).map(([name, value]) => [name, Number(settings.postgres[name] ?? value)] as const);
  const password = sourcePassword(settings).source ?? secrets.replication;
  await examineSource(source, {
    password,
    tls: null,
    needs: { systemId: null, major: provider.version.major, limits: Object.fromEntries(limits), slot: standbySlotName(settings.cluster) },
  });
}

interface Examination {
  readonly password: string;
  /** The TLS files used between this cluster's members. They apply if the source specifies none. */
  readonly tls: TlsSources | null;
  readonly needs: SourceNeeds;
}

/** Throws `source-unusable` unless at least one server of the source responds and none is incompatible. */
export async function examineSource(source: SourceSpec, { password, tls, needs }: Examination): Promise<void> {
  const faults = await Promise.all(
    source.hosts.map(async (address): Promise<SourceFault | null> => {
      const endpoint = { ...address, user: source.user ?? REPLICATION_ROLE, password, tls: source.tls ?? tls };
      try {
        await withConnection(endpoint, { deadlineMs: LOOK_DEADLINE_MS }, connection => lookAtSource(connection, address, needs, new Map()));
        return null;
      } catch (error) {
        return sourceFault(address, error);
      }
    }),
  );
  const unfit = faults.find(fault => fault !== null && fault.code !== 'unreachable' && fault.code !== 'login');
  const usable = faults.some(fault => fault === null);
  const named = unfit ?? (usable ? null : faults[0]);
  if (named) throw new UnderstudyError('source-unusable', { why: `${addressText(named)}: ${named.why}` });
}

/** Applies `standby.of` to an existing cluster, where it can only update the source's addresses. A promoted cluster may still have the setting in its file and is never demoted by it. Throws `not-a-standby` if a flag sets it for such a cluster. */
export function refreshedStandby(
  { standby }: ClusterState,
  settings: Settings,
  saidBy: SettingSource | undefined,
  path: string,
): StandbyOf | null {
  if (saidBy === undefined || settings.standby.of === null) return standby ?? null;
  if (!standby) {
    if (saidBy === 'flag') throw new UnderstudyError('not-a-standby', { path });
    return null;
  }
  return { ...standby, source: sourceOf(settings.standby.of) };
}
