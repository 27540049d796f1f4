// Takes the settings that must agree from the members' files into the cluster state. The cluster then keeps its policy
// when a machine is replaced, and one outdated file cannot change it. A proxy's file applies to that proxy alone.

import { isDeepStrictEqual } from 'node:util';
import { type ClusterState, formatSettingValue, getSetting, SETTINGS } from '@understudy/core/cluster';
import { parseSetting } from '@understudy/core/schemas';
import type { ProcessSettings } from '../api/types.ts';
import type { SourcedSettings } from './load.ts';
import { MAX_VALUE_LENGTH, POLICY_KEYS, withSharedSettings } from './shared.ts';

export type NamedPolicy = Pick<ProcessSettings, 'role' | 'named'>;

/**
 * Returns the policy that a process's configuration names explicitly, and a member's archive. A cluster on one machine
 * has one configuration, and keeps only the settings of its backups when a later start does not repeat them.
 */
export function listNamedPolicy(role: ProcessSettings['role'], { settings, sources }: SourcedSettings): NamedPolicy {
  const keys = [...POLICY_KEYS, 'backups.to' as const].filter(
    key => sources.has(key) && (role !== 'all' || SETTINGS[key].scope === 'members'),
  );
  return { role, named: Object.fromEntries(keys.map(key => [key, formatSettingValue(getSetting(settings, key))])) };
}

/**
 * Returns the state with the values that the files agree on, or the same object. A value is taken if every member names
 * it. The first value of a setting needs only one member.
 *
 * @param processes By name. The name `all` stands for every member.
 */
export function withAgreedPolicy(state: ClusterState, processes: Readonly<Record<string, NamedPolicy>>): ClusterState {
  const { version = 0, values = {}, adopted: before = {} } = state.settings ?? {};
  const adopted = { ...before };
  for (const key of POLICY_KEYS) {
    const texts = Object.keys(state.members).map(name => {
      const process = processes[name] ?? processes['all'];
      // A proxy is not trusted, and may report under any name.
      return process?.role === 'routers' ? undefined : process?.named[key];
    });
    const [text, ...others] = key in before ? texts : texts.filter(each => each !== undefined);
    if (text === undefined || text === before[key] || others.some(other => other !== text)) continue;
    if (text.length <= MAX_VALUE_LENGTH && parseSetting(key, text).problem === undefined) adopted[key] = text;
  }
  return isDeepStrictEqual(adopted, before)
    ? state
    : { ...state, settings: { ...state.settings, version: version + 1, values, adopted } };
}

/** False while a member names the current archive, or may do so, like those that start later after a power loss. */
export function mayMoveArchive({ archive, members }: ClusterState, processes: Record<string, NamedPolicy>): boolean {
  const files = Object.keys(members).map(id => processes[id] ?? processes['all']);
  return !archive?.to || files.every(file => file && file.named['backups.to'] !== archive.to);
}

/** Returns the configuration with which a process starts: its own, with the cluster's failover timings. */
export function withClusterTimings<Config extends SourcedSettings>(
  config: Config,
  state: ClusterState | undefined,
): Config {
  const { failover } = withSharedSettings(config.settings, state?.settings);
  return { ...config, settings: { ...config.settings, failover } };
}
