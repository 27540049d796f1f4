// Compares the members' PostgreSQL settings, and lays them out as a table.

import {
  getSettingScope,
  type MemberId,
  normalizeSettingValue,
  type SettingKey,
  validateClusterSetting,
} from '@understudy/core/cluster';
import type { MemberSetting, SettingsResponse } from '../../api/types.ts';
import { findProcessSetting } from '../../settings/changes.ts';
import { formatTable, type TableColumn } from './table.ts';

/** One setting on one member. `value` is null if the member lacks the setting or did not respond. */
export interface SettingRow extends Omit<MemberSetting, 'value' | 'isReadOnly'> {
  readonly member: MemberId;
  readonly value: string | null;
}

export function listSettingNames({ members }: SettingsResponse): readonly string[] {
  return [...new Set(members.flatMap(({ settings }) => settings ?? []).map(({ name }) => name))].sort();
}

/** Returns the settings that an operator can change, and that differ between members or await a restart. */
export function listDifferingSettings(response: SettingsResponse): readonly string[] {
  const members = response.members.flatMap(({ settings }) =>
    settings ? [new Map(settings.map(s => [s.name, s]))] : [],
  );
  return listSettingNames(response).filter(name => {
    const settings = members.map(member => member.get(name));
    if (validateClusterSetting(name, null) !== null || settings.some(s => s?.isReadOnly)) return false;
    // This default follows the free space of each member's disk.
    if (name === 'max_slot_wal_keep_size' && settings.every(s => s?.source === 'understudy-defaults.conf'))
      return false;
    const values = new Set(settings.map(setting => setting && normalizeSettingValue(name, setting.value)));
    return values.size > 1 || settings.some(setting => setting?.isPendingRestart);
  });
}

export function listSettingRows({ members }: SettingsResponse, names: readonly string[]): readonly SettingRow[] {
  return names.flatMap(name =>
    members.map(({ id, settings }) => {
      const setting = settings?.find(each => each.name === name);
      const { value = null, isPendingRestart = false, affectsResults = false } = setting ?? {};
      const source = setting?.source ?? (settings === null ? 'not responding' : 'not set');
      return { name, member: id, value, source, isPendingRestart, affectsResults };
    }),
  );
}

/** Lists one of Understudy's settings for each process that uses it. */
export function listOwnSettingRows({ processes }: SettingsResponse, name: SettingKey): readonly SettingRow[] {
  const { applies } = getSettingScope(name);
  return Object.entries(processes)
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .flatMap(([member, report]) => {
      const setting = findProcessSetting(report, name);
      if (setting === null) return [];
      const source = applies === 'at-creation' ? `${setting.source} (read only for a new cluster)` : setting.source;
      const isPendingRestart = setting.awaitsRestart ?? false;
      return { name, member, value: setting.value, source, isPendingRestart, affectsResults: false };
    });
}

const column = (title: string, cell: (row: SettingRow) => string): TableColumn<SettingRow> => ({
  title,
  cell,
  align: 'left',
  dropPriority: 0,
});

const COLUMNS = [
  column('SETTING', row => row.name),
  column('MEMBER', row => row.member),
  column('VALUE', row => row.value ?? '-'),
  column('SOURCE', row => `${row.source}${row.isPendingRestart ? ' (a new value awaits a restart)' : ''}`),
];

export function formatSettingRows(rows: readonly SettingRow[]): string {
  return `${formatTable(rows, COLUMNS, Number.POSITIVE_INFINITY).join('\n')}\n`;
}
