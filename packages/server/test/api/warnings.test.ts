import type { ServerStatistics } from '@understudy/postgres/instance';
import { expect, test } from 'vitest';
import type { ClusterResourceUsage } from '../../src/api/facade.ts';
import { findResourceWarnings } from '../../src/api/warnings.ts';

const DAY_MS = 86_400_000;
const NOW_MS = 1000 * DAY_MS;
const HEALTHY: ServerStatistics = {
  databases: [{ name: 'shop', bytes: 10 ** 12, transactionIdAge: 200_000_000 }],
  walBytes: 10 ** 9,
  sessions: { active: 10, idle: 70 },
  sessionsLimit: 100,
  blockedSessions: 2,
  longBlockedSessions: 0,
  blockerPids: [],
  longestTransactionMs: 60_000,
  slots: [{ name: 'n2', retainedWalBytes: 1000 }],
  recoveryConflicts: 5,
  checkpoints: { timed: 1, requested: 100 },
};
const node = {
  name: 'e1',
  url: 'https://e1:2379',
  role: 'leader',
  version: '3.5.0',
  databaseBytes: 10 ** 6,
  alarms: [],
  trouble: null,
} as const;

function warningCodes(
  load: Partial<ClusterResourceUsage>,
  server: Partial<ServerStatistics> = {},
  lastBackupAtMs: number | null = null,
): readonly string[] {
  const clusterLoad: ClusterResourceUsage = {
    members: new Map([['n1', { ...HEALTHY, ...server }]]),
    disk: { freeBytes: 50, sizeBytes: 100 },
    certificates: [{ file: 'machine.crt', endsAtMs: NOW_MS + 100 * DAY_MS }],
    etcd: [node],
    ...load,
  };
  const archive = { lastBackupAtMs } as NonNullable<Parameters<typeof findResourceWarnings>[1]['archive']>;
  const warnings = findResourceWarnings(clusterLoad, { archive }, NOW_MS);
  for (const { message } of warnings) expect(message).not.toMatch(/undefined|[{}]/);
  return warnings.map(({ code, member }) => `${member ?? '-'} ${code}`);
}

test('a busy but healthy cluster has no warnings', () => {
  expect(warningCodes({}, {}, NOW_MS - DAY_MS)).toEqual([]);
});

test.each([
  ['- disk-fills', { disk: { freeBytes: 9, sizeBytes: 100 } }, {}],
  ['- certificate-expires', { certificates: [{ file: 'ca.crt', endsAtMs: NOW_MS + 5 * DAY_MS }] }, {}],
  ['- etcd-node-down', { etcd: [{ ...node, role: 'none', trouble: 'no answer' }] as const }, {}],
  ['- etcd-fills', { etcd: [{ ...node, alarms: ['NOSPACE'] }] }, {}],
  ['n1 sessions-near-limit', {}, { sessions: { active: 91 } }],
  ['n1 long-transaction', {}, { longestTransactionMs: 2 * 3_600_000 }],
  ['n1 sessions-blocked', {}, { longBlockedSessions: 1, blockerPids: [42] }],
  ['n1 transaction-ids', {}, { databases: [{ name: 'shop', bytes: 1, transactionIdAge: 1_100_000_000 }] }],
  ['n1 slot-holds-wal', {}, { slots: [{ name: 'left', retainedWalBytes: 3 * 1024 ** 3 }] }],
])('%s', (code, load, server) => {
  expect(warningCodes(load, server)).toEqual([code]);
});

test('an old base backup causes a warning', () => {
  expect(warningCodes({}, {}, NOW_MS - 3 * DAY_MS)).toEqual(['- backup-old']);
});

test.each<[string, readonly Partial<ServerStatistics>[], boolean]>([
  ['no server archives', [{}, {}], true],
  ['a server has an archive_command', [{}, { hasOwnArchiver: true }], false],
  ['no server has answered', [], false],
])('the warning about a cluster without backups.to, if %s', (_, servers, isWarned) => {
  const members = new Map(servers.map((server, i) => [`n${i + 1}`, { ...HEALTHY, ...server }]));
  const usage = { members, disk: null, certificates: [], etcd: [] };
  const codes = findResourceWarnings(usage, { isArchiveUnset: true }, NOW_MS).map(({ code }) => code);
  expect(codes).toEqual(isWarned ? ['no-backups'] : []);
  expect(findResourceWarnings(usage, {}, NOW_MS)).toEqual([]);
});
