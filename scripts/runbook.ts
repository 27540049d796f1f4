// Generates the runbook's entries from the catalogue of alarms and from the alert rules.

import { readFileSync } from 'node:fs';
import { ALARM_ADVICE, ALARMS, type AlarmCode } from '@understudy/core/failover';
import { parse } from 'yaml';

/** The page with the background of an alarm. The first pattern that matches its code applies. */
const GUIDES: readonly (readonly [RegExp, string])[] = [
  [/^archive-command/, '[backup tools](operating/backup-tools.md#when-archiving-fails)'],
  [/^archive-/, '[backups](operating/backups.md)'],
  [/^(source|standby)-/, '[standby clusters](operating/standby-cluster.md)'],
  [/^(store|creation)-/, '[when etcd is lost](operating/three-machines.md#when-etcd-is-lost)'],
  [/^(slot|subscription)-/, '[logical replication](operating/logical-replication.md)'],
  [/^setting/, '[settings](operating/settings-and-restarts.md)'],
  [/^(connections|vacuum)-/, '[clients](operating/clients.md)'],
  [/^router-full/, '[a full router](pooling.md#a-full-router)'],
  [/^access-/, '[access rules](operating/access.md)'],
  [/-damaged$|^(data|rebuild|repair)-/, '[damaged data](operating/administration.md#damaged-data)'],
  [/^(primary|replica|election|needs|only|writes)-/, '[failover](failover.md#what-you-can-predict)'],
];

interface AlertRule {
  readonly alert: string;
  readonly annotations: { readonly summary: string; readonly description: string };
}

/** Returns the lines of the runbook below its introduction. */
export function runbookLines(): readonly string[] {
  return [
    '## Alarms',
    'In `status` and `events`, an alarm names an operation only if its checks allow it at that moment.',
    ...alarmEntries(),
    '## Prometheus alerts',
    ...alertEntries(),
  ]
    .join('\n\n')
    .split('\n');
}

function alarmEntries(): readonly string[] {
  return Object.entries(ALARMS)
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .flatMap(([code, { problem, effect, remedy }]) => {
      const guide = GUIDES.find(([pattern]) => pattern.test(code))?.[1];
      const steps = [remedy, ...(ALARM_ADVICE[code as AlarmCode] ?? []).map(({ text }) => text)].join(' ');
      return [`### ${code}`, `${problem} ${effect}`, `**What to do:** ${steps}${guide ? ` See ${guide}.` : ''}`];
    })
    .map(text => text.replaceAll(/\{(\w+)\}/g, (_, name: string) => name.toUpperCase()));
}

function alertEntries(): readonly string[] {
  const file = new URL('../docs/monitoring/alerts.yaml', import.meta.url);
  const { groups } = parse(readFileSync(file, 'utf8')) as { groups: { rules: AlertRule[] }[] };
  return groups
    .flatMap(({ rules }) => rules)
    .flatMap(({ alert, annotations }) => [`### ${alert}`, `${annotations.summary} ${annotations.description}`])
    .map(text => text.replaceAll(/\{\{ \$(?:labels\.)?(\w+).*?\}\}B?/g, (_, name: string) => name.toUpperCase()));
}
