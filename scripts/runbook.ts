// Generates the runbook's entries from the table of conditions and from the alert rules.

import { readFileSync } from 'node:fs';
import { ADVICE, type AdviceName, GUIDES, listAlarms } from '@understudy/core/failover';
import { parse } from 'yaml';

/** The advice that many alarms share, and that the runbook therefore gives once. */
const LAST_RESORTS: readonly AdviceName[] = ['force-failover', 'roll-back'];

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
    '## Last resorts',
    LAST_RESORTS.map(name => ADVICE[name]).join(' '),
    '## Prometheus alerts',
    ...alertEntries(),
  ]
    .join('\n\n')
    .split('\n');
}

function alarmEntries(): readonly string[] {
  return listAlarms()
    .toSorted(([a], [b]) => (a < b ? -1 : 1))
    .flatMap(([code, { problem, effect, remedy, advice = [], guide }]) => {
      const hasLastResorts = LAST_RESORTS.every(name => advice.includes(name));
      const links = [hasLastResorts && '[last resorts](#last-resorts)', guide && GUIDES[guide]].filter(Boolean);
      const operations = advice.filter(name => !hasLastResorts || !LAST_RESORTS.includes(name));
      const steps = [remedy, ...operations.map(name => ADVICE[name])];
      if (links.length > 0) steps.push(`See ${links.join(' and ')}.`);
      return [`### ${code}`, `${problem} ${effect}`, `**Remedy:** ${steps.join(' ')}`];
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
