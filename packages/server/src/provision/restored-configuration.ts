// Gives a new cluster the access rules of its data, and one from an archive also the settings of the restored moment.

import type { RestoredConfiguration } from '@understudy/archive';
import {
  type ClusterState,
  formatSettingValue,
  getSetting,
  updateRequiredFeatures,
  withAccessFeatures,
} from '@understudy/core/cluster';
import type { SourcedSettings } from '../settings/load.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { configureDurability, toDurabilityKeys } from '../settings/shared.ts';

/** These name members of the original. */
const MEMBER_SETTING = 'routing.roleReplicas';

/** Returns a new cluster's first state with these access rules, which are thus in force before any client. */
export function withFirstAccessRules(state: ClusterState, text: string | null): ClusterState {
  if (text === null) return state;
  const requiredFeatures = withAccessFeatures(state.requiredFeatures, text);
  return { ...state, access: { version: 1, text }, requiredFeatures };
}

/**
 * Returns a new cluster's first state with the restored configuration. As in the original, a value of `config set`
 * overrides the files and flags, and those override the rest.
 */
export function withRestoredConfiguration(
  state: ClusterState,
  configuration: RestoredConfiguration | null | undefined,
  { settings, sources, statefulSets }: SourcedSettings & Pick<ServiceSettings, 'statefulSets'>,
): ClusterState {
  if (!configuration) return state;
  const { accessRules, postgres, record } = configuration;
  const { [MEMBER_SETTING]: _, ...values }: Record<string, string> = record?.settings ?? {};
  // Each start of a pod applies the chart's durability, even where the chart's values name none.
  if (statefulSets && record)
    for (const [key, value] of Object.entries(toDurabilityKeys(record.durability)))
      if (!sources.has(key) && value !== getSetting(settings, key)) values[key] ??= formatSettingValue(value);
  const withRules = withFirstAccessRules(state, accessRules);
  const next: ClusterState = {
    ...withRules,
    postgres: { version: 1, values: postgres },
    settings: { version: 1, values, adopted: record?.adoptedSettings ?? {} },
    durability: record?.durability ?? state.durability,
    requiredFeatures: updateRequiredFeatures(
      withRules.requiredFeatures,
      'shared-settings',
      Object.keys(values).length > 0,
    ),
  };
  return { ...next, durability: configureDurability(next, settings, sources.keys()) };
}

/** The configuration that no cluster takes from an archive, as a sentence without the final period. */
export const NOT_RESTORED_NOTE =
  "the archive's location (backups.to), addresses, certificates and the other settings of a single process come only from this cluster's own configuration";

/** Returns how the new cluster's configuration may differ from the original's, as clauses. */
export function listConfigurationWarnings(configuration: RestoredConfiguration): readonly string[] {
  const { record, fileError, replacedNames, omittedNames } = configuration;
  const omitted = [...omittedNames, ...(record?.settings[MEMBER_SETTING] ? [MEMBER_SETTING] : [])];
  const check = 'check `understudy config access get` and `understudy config get`';
  return [
    record === null &&
      `THE ACCESS RULES AND SETTINGS ARE THOSE OF THE BASE BACKUP, and Understudy's own settings such as whenAlone are not restored, because the archive has no record of them for that moment: ${check}`,
    record?.mayBeOutdated &&
      `THE ACCESS RULES AND SETTINGS MAY BE OUTDATED, because the archive may lack a later change: ${check}`,
    fileError !== null &&
      `the files postgresql.conf, postgresql.auto.conf and user.conf are those of the base backup, because PostgreSQL rejects the later ones (${fileError})`,
    replacedNames.length > 0 &&
      `this cluster's \`postgres:\` replaces the archived value of ${replacedNames.join(', ')}`,
    omitted.length > 0 && `these settings belong to the original's members, and are left out: ${omitted.join(', ')}`,
  ].filter(warning => typeof warning === 'string');
}
