import { readFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { parse } from 'yaml';
import { getMetricSpec, METRICS, type MetricName, prefixedMetricName } from '../../src/api/metrics/catalogue.ts';

const read = (file: string): string =>
  readFileSync(new URL(`../../../../docs/monitoring/${file}`, import.meta.url), 'utf8');

/** Labels that Prometheus adds when it scrapes. */
const SCRAPED = ['job', 'instance'];
/** The series of each metric, with the labels that queries may use. */
const SERIES = new Map(
  (Object.keys(METRICS) as MetricName[]).flatMap(name => {
    const { type, labels } = getMetricSpec(name);
    const full = prefixedMetricName(name);
    return type === 'histogram'
      ? [
          [`${full}_bucket`, [...labels, 'le']] as const,
          [`${full}_sum`, labels] as const,
          [`${full}_count`, labels] as const,
        ]
      : [[full, labels] as const];
  }),
);

interface Dashboard {
  readonly panels: readonly {
    readonly title: string;
    readonly type: string;
    readonly targets: readonly { readonly expr: string; readonly legendFormat: string }[];
  }[];
}
interface Rules {
  readonly groups: readonly {
    readonly rules: readonly { readonly alert: string; readonly expr: string; readonly annotations: object }[];
  }[];
}

const dashboard = (JSON.parse(read('grafana.json')) as Dashboard).panels.flatMap(({ title, targets }) =>
  targets.map(({ expr }) => [title, expr] as const),
);
const alerts = (parse(read('alerts.yaml')) as Rules).groups.flatMap(({ rules }) =>
  rules.map(({ alert, expr }) => [alert, expr] as const),
);

describe('the monitoring files use only exported metrics and labels', () => {
  test.each([...dashboard, ...alerts])('%s: %s', (_name, expr) => {
    const referenced = [...expr.matchAll(/\b(understudy_\w+)(?:\{([^}]*)\})?/g)];
    if (referenced.length === 0) expect(expr).toContain('up{job="understudy"}');
    for (const [, name, selector] of referenced) {
      expect([...SERIES.keys()]).toContain(name);
      const labels = [...(selector ?? '').matchAll(/(\w+)(?:=|!=|=~|!~)"/g)].map(([, label]) => label!);
      for (const label of labels) expect([...SERIES.get(name!)!, ...SCRAPED]).toContain(label);
    }
  });

  test('a panel without a time axis asks only for the present', () => {
    const { panels } = JSON.parse(read('grafana.json')) as Dashboard;
    for (const { title, targets } of panels.filter(({ type }) => type !== 'timeseries'))
      for (const target of targets) expect(target, title).toMatchObject({ instant: true, range: false });
  });

  test('every alert has a summary, a description and a runbook entry', () => {
    for (const { rules } of (parse(read('alerts.yaml')) as Rules).groups) {
      for (const { annotations } of rules)
        expect(Object.keys(annotations)).toEqual(['summary', 'description', 'runbook']);
    }
  });

  test('the dashboard shows every router and member metric', () => {
    const shown = dashboard.map(([, expr]) => expr).join('\n');
    const missing = (Object.keys(METRICS) as MetricName[])
      .filter(name => name.startsWith('router_') || name.startsWith('member_'))
      .filter(name => !shown.includes(prefixedMetricName(name)));
    // These are meant for alerts and joins rather than graphs.
    expect(missing).toEqual([
      'member_up',
      'member_timeline',
      'member_in_cohort',
      'member_apply_delay_seconds',
      'member_replay_paused',
      'router_up',
      'router_replicas_unused',
    ]);
  });
});
