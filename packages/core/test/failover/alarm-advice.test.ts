// Reads the commands out of each alarm's message, and gives them to the operations' own check.

import { expect, test } from 'vitest';
import type { ClusterState, MemberReport, SourceServerFault } from '../../src/cluster/index.ts';
import {
  checkOperation,
  formatAlarm,
  listAlarmAdvice,
  listAlarms,
  type OperationRequest,
} from '../../src/failover/index.ts';
import { buildState, healthyReports, memberSpec, replica, report } from './view-builder.ts';

/** Commands that `checkOperation` does not govern. */
const OTHER_COMMANDS = /^(activity|logs|status|events|config|init|machine (status|recover)|proxy|up)\b/;

const requestsFor = (id: string): Record<string, OperationRequest> => ({
  switchover: { kind: 'switchover', to: null },
  'failover --accept-data-loss': { kind: 'failover', to: null, acceptDataLoss: true },
  'cluster upgrade --rollback': { kind: 'rollback-upgrade' },
  'cluster upgrade --postgres 18': { kind: 'major-upgrade', to: 18 },
  'cluster resume': { kind: 'resume' },
  'cluster restart': { kind: 'restart', which: { kind: 'pending' } },
  'cluster restart ID': { kind: 'restart', which: { kind: 'member', id } },
  'replica remove ID': { kind: 'remove-replica', id },
  'replica rebuild ID': { kind: 'rebuild-replica', id },
  'standby promote': { kind: 'promote', acceptDataLoss: false, split: false },
  'standby promote --accept-data-loss': { kind: 'promote', acceptDataLoss: true, split: false },
  'standby demote --standby-of … --accept-data-loss': { kind: 'demote', standbyOf: 'host=far', acceptDataLoss: true },
});

const standby = { source: { hosts: [{ host: 'far', port: 5432 }], user: null, tls: null }, sinceMs: 0 };
const versions = { from: 17, to: 18, fromTerm: 6, oldSystemId: '41' };
const upgrade = { ...versions, step: 'upgraded', sequence: 4, done: [], fallbacks: ['n2'], warnings: [] } as const;
const identity = { role: 'primary', systemId: '43', major: 18 } as const;
const leader = (endsWithShutdown: boolean, faults: readonly SourceServerFault[] = []): MemberReport =>
  report('n1', replica(), {
    serverVersion: 170_000,
    source: { servers: [], faults, ageMs: 0, newest: null, primarySeenMs: null, endsWithShutdown },
  });

const SITUATIONS: readonly (readonly [Partial<ClusterState>, readonly MemberReport[]])[] = [
  [{}, healthyReports()],
  [{}, []],
  [{}, [report('n2', replica())]],
  [{ rule: null }, healthyReports()],
  [{ members: { n1: memberSpec('n1') } }, healthyReports().slice(0, 1)],
  [{ paused: { atMs: 0 } }, healthyReports()],
  [{ upgrade }, [report('n2', { kind: 'absent' })]],
  [{ standby }, [leader(true)]],
  [{ standby }, [leader(false)]],
  [{ standby }, [leader(true, [{ host: 'far', port: 5432, code: 'other-version', why: '', identity }])]],
];

test('G18: alarms advise each operation in some situation, and never one that is refused', () => {
  const advised = new Set<string>();
  for (const [change, reports] of SITUATIONS) {
    const inputs = {
      state: buildState(change),
      reports: new Map(reports.map(each => [each.id, each])),
      newMemberLocation: 'here',
      isRestartRunning: false,
    } as const;
    for (const [code, alarm] of listAlarms())
      for (const member of Object.keys(inputs.state.members)) {
        const message = [formatAlarm(alarm, { member }), ...listAlarmAdvice(code, member, inputs)].join(' ');
        const commands = message.replaceAll(member, 'ID').match(/(?<=`understudy )[^`]+/g) ?? [];
        for (const command of commands.filter(each => !OTHER_COMMANDS.test(each))) {
          expect(() => checkOperation(inputs, requestsFor(member)[command]!), `${code}: ${command}`).not.toThrow();
          advised.add(command);
        }
      }
  }
  expect(advised).toEqual(new Set(Object.keys(requestsFor('n1'))));
});
