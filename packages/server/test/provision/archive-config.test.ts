import { expect, test } from 'vitest';
import { buildState, healthyReports, report } from '../../../core/test/failover/view-builder.ts';
import { selectServersToArchiveFrom } from '../../src/provision/archive-config.ts';

test.each([
  ['has not reported yet', [], true],
  ['is starting', [report('n1', { kind: 'starting' })], true],
  ['hangs', [report('n1', { kind: 'unresponsive', was: 'primary', forMs: 1 })], false],
  ['runs', healthyReports(), false],
])('the archiver learns whether a primary that %s is starting', (_name, reports, isPrimaryStarting) => {
  const byId = new Map(reports.map(each => [each.id, each]));
  expect(selectServersToArchiveFrom(buildState(), byId, null)).toMatchObject({ isPrimaryStarting });
});
