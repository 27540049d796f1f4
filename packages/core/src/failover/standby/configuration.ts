// Gives a standby cluster its source's access rules and the settings that change answers, and names what still differs.
// A value that an operator has set on the standby cluster is kept, because its region may need other rules.

import {
  type ClusterState,
  formatSourceAddress,
  listChangedSettings,
  listSettingsThatChangeAnswers,
  MAX_CLUSTER_SETTINGS,
  type MemberReport,
  normalizeSettingValue,
  type SettingChanges,
  type SourceConfiguration,
  withAccessFeatures,
  withSettingChanges,
} from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import { createStateChangeDecision, getLocalMemberReport } from '../model/view-queries.ts';

/** Understudy's own custom settings, which change no answers. */
const OWN_SETTING = /^(understudy\.|cron\.use_background_workers$)/;

/** Returns the standby leader's change of the cluster state, if the source's configuration calls for one. */
export function followSourceConfiguration(view: AgentView): readonly AgentDecision[] {
  const { state } = view;
  const standby = state.standby!;
  const previous = standby.sourceConfiguration;
  const observed = chooseConfiguration(view, previous);
  if (observed === undefined) return [];
  // An unreadable value keeps its record, which tells the source's values from an operator's.
  const source = {
    ...observed,
    ...(observed.accessProblem && { accessRules: previous?.accessRules }),
    ...(observed.isPartial && previous && withUnseenSettings(observed, previous)),
  };
  const changes = findSettingChanges(state, source, getLocalMemberReport(view)!);
  const fits = Object.keys({ ...state.postgres?.values, ...changes }).length <= MAX_CLUSTER_SETTINGS;
  const next = withSourceRules(fits ? withSettingChanges(state, changes) : state, source);
  if (next === state && previous && isSameConfiguration(previous, source)) return [];
  const taken = [
    ...(next.access === state.access ? [] : ['the access rules']),
    ...listChangedSettings(state.postgres?.values ?? {}, next.postgres?.values ?? {}),
  ];
  const reason =
    taken.length > 0
      ? `This standby cluster took ${taken.join(', ')} from its source.`
      : 'This standby cluster recorded the configuration of its source.';
  return [createStateChangeDecision({ ...next, standby: { ...standby, sourceConfiguration: source } }, reason)];
}

/** The recorded configuration holds while its primary is down, because a replica's files may differ or be outdated. */
function chooseConfiguration({ local }: AgentView, recorded?: SourceConfiguration): SourceConfiguration | undefined {
  const { configuration = recorded, faults = [] } = local.sourceCluster ?? {};
  const isPrimaryDown = faults.some(fault => formatSourceAddress(fault) === recorded?.primaryAddress);
  return isPrimaryDown && !configuration?.primaryAddress ? recorded : configuration;
}

function withUnseenSettings(observed: SourceConfiguration, previous: SourceConfiguration) {
  const unseen = Object.entries(previous.resultSettings).filter(([name]) => !(name in observed.settings));
  return {
    settings: { ...previous.settings, ...observed.settings },
    resultSettings: { ...Object.fromEntries(unseen), ...observed.resultSettings },
  };
}

function isSameConfiguration(a: SourceConfiguration, b: SourceConfiguration): boolean {
  return (
    (['accessRules', 'accessProblem', 'isPartial', 'primaryAddress'] as const).every(key => a[key] === b[key]) &&
    (['settings', 'resultSettings'] as const).every(key => listChangedSettings(a[key], b[key]).length === 0)
  );
}

function withSourceRules(state: ClusterState, { accessRules }: SourceConfiguration): ClusterState {
  const { version = 0, text = null, textBeforeFile } = state.access ?? {};
  const hasOwnRules =
    text !== null && (textBeforeFile !== undefined || text !== state.standby!.sourceConfiguration?.accessRules);
  if (hasOwnRules || accessRules === undefined || accessRules === text) return state;
  return {
    ...state,
    access: { ...state.access, textBeforeFile: undefined, version: version + 1, text: accessRules },
    requiredFeatures: withAccessFeatures(state.requiredFeatures, accessRules),
  };
}

function findSettingChanges(state: ClusterState, source: SourceConfiguration, leader: MemberReport): SettingChanges {
  const previous = state.standby!.sourceConfiguration?.settings;
  const differing = listDifferingSettings(source, leader);
  const changes: Record<string, string | null> = {};
  for (const name of new Set([...Object.keys({ ...previous, ...source.settings }), ...differing])) {
    const wanted = source.settings[name] ?? null;
    if (wanted === null && (source.isPartial || name in source.resultSettings)) continue;
    const own = state.postgres?.values[name];
    if (typeof own === 'string') {
      const isOwn = (value?: string | null): boolean =>
        typeof value === 'string' && normalizeSettingValue(name, value) === normalizeSettingValue(name, own);
      if (!isOwn(wanted) && (previous === undefined || isOwn(previous[name]))) changes[name] = wanted;
    } else if (differing.includes(name)) changes[name] = wanted;
  }
  return changes;
}

function listDifferingSettings(source: SourceConfiguration, leader: MemberReport | undefined): readonly string[] {
  const isKnown = (name: string): boolean =>
    !source.isPartial || name in source.settings || name in source.resultSettings;
  return listSettingsThatChangeAnswers(leader, source).filter(name => isKnown(name) && !OWN_SETTING.test(name));
}

/** Returns a sentence for each way in which the cluster differs, or may differ, from its source as last seen. */
export function describeDifferencesFromSource(
  { standby, access }: ClusterState,
  leader: MemberReport | undefined,
): readonly string[] {
  const source = standby?.sourceConfiguration;
  if (source === undefined) return ['The access rules and settings of the source have not been read yet.'];
  const sentences: string[] = [];
  if (source.accessProblem)
    sentences.push(
      `The source's access rules are not followed here, because ${source.accessProblem}. \`understudy config access set\` sets this cluster's own.`,
    );
  else if (source.accessRules !== (access?.text ?? null))
    sentences.push("The access rules differ from the source's. `understudy config access reset` returns to those.");
  const names = listDifferingSettings(source, leader);
  if (names.length > 0)
    sentences.push(`The source has another value of ${names.join(', ')}, which can change answers.`);
  if (source.isPartial) sentences.push("Some of the source's settings cannot be read, and may differ.");
  return sentences;
}
