import { expect, it } from 'vitest';
import type { MemberReport } from '../../../src/cluster/index.ts';
import { checkOperation, type OperationInputs } from '../../../src/failover/index.ts';
import { buildState, healthyReports, primary, report } from '../view-builder.ts';

const only = (each: MemberReport): OperationInputs['reports'] => new Map([[each.id, each]]);
const rebuildN2 = (change: Partial<OperationInputs>) =>
  checkOperation(
    {
      state: buildState(),
      reports: only(healthyReports()[0]!),
      newMemberLocation: 'here',
      isRestartRunning: false,
      ...change,
    },
    { kind: 'rebuild-replica', id: 'n2' },
  );

it('a silent replica may be rebuilt from a working primary', () => {
  expect(rebuildN2({}).member).toBe('n2');
});

it.each<[string, Partial<OperationInputs>]>([
  ['it is the primary', { state: buildState({ rule: { ...buildState().rule!, primary: 'n2' } }) }],
  ['only copy', { reports: new Map() }],
  ['only copy', { reports: only(report('n1', primary())) }],
  ['only copy', { state: buildState({ proposal: { ...buildState().proposal!, term: 8 } }) }],
  ['is damaged', { reports: only({ ...healthyReports()[0]!, findings: [{ code: 'primary-damaged', words: '' }] }) }],
  ['runs on n2.test', { localMember: 'n1' }],
])('a rebuild is refused: %s', (reason, change) => {
  expect(() => rebuildN2(change)).toThrow(reason);
});
