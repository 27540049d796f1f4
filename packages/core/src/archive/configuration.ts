// The cluster's configuration in the archive: what a record holds, and which record belongs to a restored moment.
//
// The archiver adds a record for each change. Its name has its number, time and position in the WAL, so a listing is
// enough to choose one.

import {
  type ClusterState,
  type DurabilitySettings,
  type Lsn,
  type PostgresSettings,
  type SettingChanges,
  validateClusterSetting,
} from '../cluster/index.ts';
import { toHex8 } from '../wal/index.ts';
import type { ArchivedBackup, RecoveryPlan } from './recovery-plan.ts';
import type { RecoveryTarget } from './recovery-target.ts';

/** The configuration that the cluster's data does not hold. */
export interface ClusterConfiguration {
  /** The text of `config access set`, or null if there are no rules. */
  readonly accessRules: string | null;
  /** PostgreSQL's settings from `config set` and ALTER SYSTEM. */
  readonly postgres: SettingChanges;
  /** Understudy's settings from `config set`, as text by key. */
  readonly settings: Readonly<Record<string, string>>;
  /** Understudy's settings that the cluster has taken from the members' files. */
  readonly adoptedSettings: Readonly<Record<string, string>>;
  readonly durability: DurabilitySettings;
  /** Absent in a single backup, whose base backup has the files of its moment. */
  readonly server?: ServerConfiguration;
}

/** The configuration in the primary's data directory, apart from the cluster's access rules and settings. */
export interface ServerConfiguration {
  /** `postgres:` in the configuration of its machine. */
  readonly postgres: PostgresSettings;
  /** The texts of the files that users edit, by name, in Latin-1. */
  readonly files: Readonly<Record<string, string>>;
}

export function getClusterConfiguration(state: ClusterState): ClusterConfiguration {
  return {
    accessRules: state.access?.text ?? null,
    postgres: state.postgres?.values ?? {},
    settings: state.settings?.values ?? {},
    adoptedSettings: state.settings?.adopted ?? {},
    durability: state.durability,
  };
}

/** PostgreSQL's settings for a cluster that is made from an archive. */
export interface RestoredPostgresSettings {
  /** The new cluster's shared settings. */
  readonly values: SettingChanges;
  /** The names whose archived value gives way to the new cluster's `postgres:`. */
  readonly replacedNames: readonly string[];
  /** The names that a cluster cannot hold. */
  readonly omittedNames: readonly string[];
}

/**
 * Makes the original's `postgres:` shared settings too, because its file may be lost. A value in the new `postgres:`
 * wins if it is not the original's, so that an operator can adapt a setting that would prevent the start.
 */
export function planRestoredSettings(
  original: { readonly shared: SettingChanges; readonly machine: PostgresSettings },
  newMachine: PostgresSettings,
): RestoredPostgresSettings {
  const values: Record<string, string | null> = {};
  const [replacedNames, omittedNames]: [string[], string[]] = [[], []];
  for (const name of Object.keys({ ...original.shared, ...original.machine }).sort()) {
    const [shared, machine, own] = [original.shared[name], original.machine[name], newMachine[name]];
    const before = shared ?? machine ?? null;
    const value = own === undefined ? before : own === machine ? (shared ?? null) : null;
    if (value === null && before !== null && own !== before) replacedNames.push(name);
    if (validateClusterSetting(name, value) !== null) omittedNames.push(...(value === null ? [] : [name]));
    // A null removes the line that the base backup may have.
    else if (value !== null || shared !== undefined) values[name] = value;
  }
  return { values, replacedNames, omittedNames };
}

/** A record of the configuration, as a listing shows it. */
export interface ConfigurationObject {
  /** Begins at 1, and has no gaps unless a record is lost. */
  readonly sequence: number;
  /** When the change was seen, by the clock of the primary's machine. */
  readonly atMs: number;
  /** The change came after this position. */
  readonly timeline: number;
  readonly lsn: Lsn;
}

export const CONFIGURATION_PREFIX = 'configuration/';
const NAME = /^configuration\/(\d{8,15})-(\d{1,15})-([0-9A-F]{8})-([0-9A-F]{16})\.json$/;

export function configurationObjectName({ sequence, atMs, timeline, lsn }: ConfigurationObject): string {
  const position = `${toHex8(timeline)}-${toHex8(lsn >> 32n)}${toHex8(lsn & 0xffff_ffffn)}`;
  return `${CONFIGURATION_PREFIX}${String(sequence).padStart(8, '0')}-${atMs}-${position}.json`;
}

/** Returns the records among these object names, oldest first. */
export function parseConfigurationNames(names: readonly string[]): readonly ConfigurationObject[] {
  const objects = names.flatMap(name => {
    const [, sequence, atMs, timeline = '', lsn] = NAME.exec(name) ?? [];
    if (lsn === undefined) return [];
    return {
      sequence: Number(sequence),
      atMs: Number(atMs),
      timeline: Number.parseInt(timeline, 16),
      lsn: BigInt(`0x${lsn}`),
    };
  });
  return objects.sort((a, b) => a.sequence - b.sequence || a.atMs - b.atMs);
}

/** A restore in place keeps the configuration, so a change on an abandoned timeline precedes all of the next one. */
const precedes = (object: ConfigurationObject, timeline: number, lsn: Lsn): boolean =>
  object.timeline < timeline || (object.timeline === timeline && object.lsn < lsn);

/**
 * Returns the record of the target's moment, or null if the archive has none that old. `mayBeOutdated` is true if a
 * record is missing that may have replaced it by then.
 *
 * @param objects Oldest first.
 * @param newestSequence See `ArchivedPosition.configuration`.
 */
export function chooseConfiguration(
  objects: readonly ConfigurationObject[],
  newestSequence: number | undefined,
  target: RecoveryTarget,
  plan: Pick<RecoveryPlan, 'timeline' | 'histories' | 'endAtMs'>,
): { readonly object: ConfigurationObject; readonly mayBeOutdated: boolean } | null {
  const index = objects.findLastIndex(object => {
    if (target.kind === 'newest') return true;
    if (target.kind !== 'lsn') return object.atMs <= (target.kind === 'time' ? target.atMs : plan.endAtMs);
    const { timeline } = plan.histories.get(plan.timeline)?.find(({ endLsn }) => endLsn >= target.lsn) ?? plan;
    return precedes(object, timeline, target.lsn);
  });
  const [object, next] = [objects[index], objects[index + 1]];
  if (object === undefined) return null;
  const isComplete = next ? next.sequence <= object.sequence + 1 : object.sequence >= (newestSequence ?? Infinity);
  return { object, mayBeOutdated: !isComplete };
}

/** Returns the records that were replaced before each of the backups began. `objects` is oldest first. */
export function findExpiredConfigurations(
  objects: readonly ConfigurationObject[],
  backups: readonly Pick<ArchivedBackup, 'timeline' | 'startLsn' | 'endedAtMs'>[],
): readonly ConfigurationObject[] {
  const oldestNeeded = objects.findLastIndex(object =>
    backups.every(
      ({ timeline, startLsn, endedAtMs }) => precedes(object, timeline, startLsn) && object.atMs <= endedAtMs,
    ),
  );
  return backups.length === 0 ? [] : objects.slice(0, Math.max(0, oldestNeeded));
}
