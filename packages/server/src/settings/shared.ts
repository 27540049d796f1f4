// Those of Understudy's own settings that `understudy config set` stores in the cluster state.

import {
  alwaysBlocksWhenAlone,
  blocksWhenAlone,
  type ClusterState,
  type DurabilitySettings,
  findClosestName,
  findMisplacedSetting,
  formatSettingValue,
  getSetting,
  getSettingScope,
  isServiceSetting,
  type MemberId,
  PROFILE_LEASES_MS,
  pluralize,
  SETTING_KEYS,
  SETTINGS,
  type SettingChanges,
  type SettingKey,
  type Settings,
  UnderstudyError,
  updateRequiredFeatures,
  withoutResets,
  withSettings,
} from '@understudy/core/cluster';
import { chooseBlockingSyncQuorum } from '@understudy/core/failover';
import { parseSetting } from '@understudy/core/schemas';
import { durabilityFromSettings } from '../cluster-dir/members.ts';
import type { SourcedSettings } from './load.ts';

/** Each write of the cluster state carries these values. */
export const MAX_VALUE_LENGTH = 4000;

/** The settings that the cluster takes from the members' files. The durability has a place of its own in the state. */
export const POLICY_KEYS: readonly SettingKey[] = SETTING_KEYS.filter(key =>
  ['members', 'clusterStart'].includes(SETTINGS[key].scope),
);

/** Returns the cluster's values by key. Those that an earlier release took from the proxies' files do not count. */
export function getSharedValues(shared: ClusterState['settings']): Readonly<Record<string, string>> {
  const adopted = Object.entries(shared?.adopted ?? {}).filter(([key]) => POLICY_KEYS.includes(key as SettingKey));
  return { ...Object.fromEntries(adopted), ...shared?.values };
}

/** Returns the settings that a router cannot combine with this `tls.mode`. */
export const listTlsModeConflicts = (mode: string | undefined): readonly SettingKey[] =>
  mode === 'off' ? ['tls.cert', 'tls.clientCa'] : [];

function refuse(why: string): never {
  throw new UnderstudyError('bad-setting', { why });
}

/**
 * Throws `bad-setting` if a name with a dot looks like one of Understudy's. PostgreSQL would accept it as the setting
 * of an application, such as `app.tenant`.
 */
export function rejectMisspelledSetting(name: string): void {
  const [group = '', leaf] = name.split('.');
  if (leaf === undefined) return;
  const misplaced = findMisplacedSetting(name.toLowerCase());
  if (misplaced !== null) refuse(`${name} ${misplaced}`);
  // An application may well have a group such as `application`.
  const keys = SETTING_KEYS.filter(key => !isServiceSetting(key));
  const closest = findClosestName(name, keys);
  const isInOwnGroup = keys.some(key => key.startsWith(`${group}.`));
  if (isInOwnGroup || (closest !== null && findClosestName(group, closest.split('.', 1)) !== null))
    refuse(`Understudy has no setting ${name}${suggestSetting(name)}`);
}

/** Returns a remark in parentheses that names the closest of Understudy's settings, or else the empty string. */
export function suggestSetting(name: string): string {
  const key =
    SETTING_KEYS.find(each => each.toLowerCase().endsWith(`.${name.split('.').at(-1)}`)) ??
    findClosestName(name, SETTING_KEYS);
  return key === null ? '' : ` (did you mean ${key}?)`;
}

export const toDurabilityKeys = ({
  mode,
  acks,
  whenAlone,
  isWhenAloneAuto,
  acksFrom,
  maxLossBytes,
}: DurabilitySettings): Partial<Settings> => ({
  durability: mode,
  acks,
  whenAlone: isWhenAloneAuto ? 'auto' : whenAlone,
  acksFrom,
  maxLossBytes,
});

/** Overrides the settings with the stored ones. A name or value that only a newer release knows is left out. */
export function withSharedSettings(settings: Settings, shared: ClusterState['settings']): Settings {
  const stored = getSharedValues(shared);
  const values = Object.entries(stored).flatMap(([key, text]) => {
    const value = parseStored(key, text);
    return value === undefined ? [] : [[key, value] as const];
  });
  const profile = stored['failover.profile'];
  if (profile !== 'fast' && profile !== 'tolerant') return withSettings(settings, values);
  return withSettings(settings, [['failover.leaseMs', PROFILE_LEASES_MS[profile]], ...values]);
}

/** Returns the stored keys that `withSharedSettings` leaves out, because this release lacks the name or the value. */
export const listIgnoredSharedKeys = (shared: ClusterState['settings']): readonly string[] =>
  Object.entries(getSharedValues(shared)).flatMap(([key, text]) => (parseStored(key, text) === undefined ? key : []));

const parseStored = (key: string, text: string): unknown =>
  Object.hasOwn(SETTINGS, key) ? parseSetting(key as SettingKey, text).value : undefined;

/** Returns the state's durability with the configured values of `keys`, except for those that `config set` has made. */
export function configureDurability(
  state: ClusterState,
  configured: Settings,
  keys: Iterable<string>,
): DurabilitySettings {
  const values = [...keys].map(key => [key, getSetting(configured, key)] as const);
  const settings = withSettings({ ...configured, ...toDurabilityKeys(state.durability) }, values);
  const machines = state.id === undefined ? 'one' : 'several';
  const { isWhenAloneAuto, ...next } = durabilityFromSettings(withSharedSettings(settings, state.settings), machines);
  const hasHadAuto = isWhenAloneAuto || state.durability.isWhenAloneAuto !== undefined;
  return { ...state.durability, ...next, ...(hasHadAuto && { isWhenAloneAuto }) };
}

/**
 * Returns the durability with which a pod of the Helm chart starts: that of the chart's values, with the defaults for
 * what they do not name. A cluster whose default was `whenAlone: continue` when it was created keeps that value.
 */
export function configureChartDurability(
  state: ClusterState,
  { settings, sources }: SourcedSettings,
): DurabilitySettings {
  const { whenAlone, isWhenAloneAuto } = state.durability;
  const keepsWhenAlone = whenAlone === 'continue' && isWhenAloneAuto === undefined && !sources.has('whenAlone');
  const keys = Object.keys(settings).filter(key => key !== 'whenAlone' || !keepsWhenAlone);
  return configureDurability(state, settings, keys);
}

/**
 * Stores the changes. Each name must be a key, or a stored name that is reset. A reset returns to the value of
 * `configured`. Throws `bad-setting`.
 */
export function withSharedChanges(state: ClusterState, changes: SettingChanges, configured: Settings): ClusterState {
  const { version = 0, values: before = {}, adopted: kept = {} } = state.settings ?? {};
  // A reset ends the value of `config set`, or else the one that was taken from the files.
  const adopted = Object.fromEntries(Object.entries(kept).filter(([key]) => changes[key] !== null || key in before));
  const checked = Object.entries(changes).map(([key, text]) => [key, checkChange(key as SettingKey, text, before)]);
  const values = withoutResets({ ...before, ...Object.fromEntries(checked) });
  const requiredFeatures = updateRequiredFeatures(
    state.requiredFeatures,
    'shared-settings',
    Object.keys(values).length > 0,
  );
  const next = { ...state, requiredFeatures, settings: { ...state.settings, version: version + 1, values, adopted } };
  return { ...next, durability: configureDurability(next, configured, Object.keys(changes)) };
}

function checkChange(key: SettingKey, text: string | null, stored: SettingChanges): string | null {
  if (!Object.hasOwn(SETTINGS, key)) return null;
  const { isShared, applies } = getSettingScope(key);
  if (key === 'replicas')
    refuse('`understudy replica add` and `understudy replica remove` change the number of replicas');
  if (applies === 'at-creation') refuse(`${key} applies only when a cluster is created`);
  if (!isShared)
    refuse(
      `${key} belongs to one process. Set it in its configuration file (understudy.yaml, member.yaml or proxy.yaml), ${applies === 'at-once' ? 'which is read again by itself' : 'and restart the process'}`,
    );
  if (text === null)
    return applies === 'by-command' && !(key in stored)
      ? refuse(`${key} was not set with \`config set\`. Use that to give it another value`)
      : null;
  if (text.length > MAX_VALUE_LENGTH)
    refuse(`${key} is longer than ${MAX_VALUE_LENGTH} characters. Set it in the file`);
  const { value, problem } = parseSetting(key, text);
  return problem === undefined ? formatSettingValue(value) : refuse(`${key} ${problem}`);
}

/** Returns the acknowledgements that a commit should wait for while only the servers of `running` run. */
function countAvailableAcks(state: ClusterState, primary: MemberId, running: readonly MemberId[]): number {
  const members = Object.fromEntries(Object.entries(state.members).filter(([id]) => running.includes(id)));
  return state.durability.mode === 'async' ? 0 : chooseBlockingSyncQuorum({ ...state, members }, primary).acks;
}

/** Throws `bad-setting` unless the cluster can keep the promise of its new durability. */
export function checkDurabilityChange(
  before: DurabilitySettings,
  state: ClusterState,
  running: readonly MemberId[],
): void {
  const { durability: after, rule } = state;
  if (state.paused) refuse('the cluster is paused, so nothing would apply the change. Run `understudy cluster resume`');
  const zones = new Set(Object.values(state.members).flatMap(({ zone }) => zone ?? []));
  if (after.acksFrom === 'other-zones' && before.acksFrom !== after.acksFrom && zones.size < 2)
    refuse("other-zones needs members in at least two zones. Set `zone` in the members' files");
  if (state.standby) return;
  // The durability also decides which losses an election accepts.
  if (rule === null || !running.includes(rule.primary)) refuse('the durability can change only while a primary runs');
  const becomesBlock = alwaysBlocksWhenAlone(after) && !alwaysBlocksWhenAlone(before);
  if (after.mode === 'async' && (after.acks > before.acks || becomesBlock))
    refuse('no commit waits for a replica. Run `understudy config set durability quorum` first');
  // `block` only keeps the last synchronous standby. It cannot appoint one.
  if (becomesBlock && rule.acks === 0) refuse('it needs a synchronous standby, and the cluster has none now');
  const becomesBlockingQuorum = alwaysBlocksWhenAlone(after) && after.mode === 'quorum' && before.mode === 'async';
  const needed = after.acks > before.acks ? after.acks : Number(becomesBlock || becomesBlockingQuorum);
  const available = countAvailableAcks(state, rule.primary, running);
  if (available < needed)
    refuse(
      `it needs ${pluralize(needed, 'running replica')} that can acknowledge commits, and the cluster has ${available}`,
    );
}

/** PostgreSQL's default of superuser_reserved_connections. */
const RESERVED_CONNECTIONS = 3;

/**
 * Throws `bad-setting` if the new value of one of `keys` cannot work in this cluster.
 *
 * @param maxConnections The lowest max_connections of the running servers.
 */
export function checkAgainstCluster(
  keys: readonly string[],
  { proxy, routing }: Settings,
  { members }: ClusterState,
  maxConnections: number,
): void {
  const available = maxConnections - RESERVED_CONNECTIONS;
  for (const name of ['maxServerConnections', 'poolSize', 'roleConnections', 'databaseConnections'] as const) {
    const value = proxy[name];
    const wanted = typeof value === 'number' ? value : Math.max(...Object.values(value));
    if (keys.includes(`proxy.${name}`) && wanted > available)
      refuse(
        `proxy.${name} is ${wanted}, but with max_connections ${maxConnections} a server takes ${available} clients`,
      );
  }
  const unknown = Object.values(routing.roleReplicas).find(id => !members[id]);
  if (keys.includes('routing.roleReplicas') && unknown !== undefined) refuse(`there is no member ${unknown}`);
}

/** True once the primary's agent has made commits wait as the durability says. */
export function isDurabilityApplied(state: ClusterState, running: readonly MemberId[]): boolean {
  const { durability, rule, standby } = state;
  if (standby || rule === null) return true;
  const acks = countAvailableAcks(state, rule.primary, running);
  if (acks > 0 || durability.mode === 'async' || !blocksWhenAlone(state, rule.primary)) return rule.acks === acks;
  return rule.acks > 0 || !alwaysBlocksWhenAlone(durability);
}
