import { expect, test } from 'vitest';
import type { MemberResourceUsage, ResourceUsageResponse } from '../../server/src/api/types.ts';
import { summarizeResources } from '../src/model/capacity.ts';

const member = (id: string, change: Partial<MemberResourceUsage> = {}): MemberResourceUsage => ({
  id,
  databaseBytes: 1024 ** 2,
  walBytes: 1024 ** 2,
  sessions: 5,
  sessionsLimit: 100,
  blocked: 0,
  longestTransactionMs: 0,
  transactionIdAge: 1000,
  ...change,
});

function textOf(name: string, change: Partial<ResourceUsageResponse>): string | undefined {
  const load: ResourceUsageResponse = {
    warnings: [],
    disk: null,
    members: [member('n1')],
    certificates: [],
    etcd: [],
    ...change,
  };
  return summarizeResources(load, 0).find(supply => supply.name === name)?.text;
}

test('the worst member is shown', () => {
  const members = [
    member('n1'),
    member('n2', { sessions: 90, longestTransactionMs: 90_000, blocked: 2 }),
    member('n3', { sessions: 95, sessionsLimit: 1000 }),
  ];
  expect(textOf('Connections', { members })).toBe('90 of 100 used on n2');
  expect(textOf('Longest transaction', { members })).toBe('1 min 30 s on n2');
  expect(textOf('Waiting for a lock', { members })).toBe('2 sessions');
});

test('each bar is as full as its label says', () => {
  const disk = { freeBytes: 10 * 1024 ** 3, sizeBytes: 100 * 1024 ** 3 };
  const members = [member('n1', { sessions: 25, transactionIdAge: 2 ** 30 })];
  const bars = summarizeResources({ warnings: [], disk, members, certificates: [], etcd: [] }, 0).flatMap(
    ({ text, usedFraction }) => (usedFraction === null ? [] : [[text, usedFraction]]),
  );
  expect(bars).toEqual([
    ['90 GB of 100 GB used', 0.9],
    ['25 of 100 used on n1', 0.25],
    ['50 % used', 0.5],
  ]);
});

test('resources that the cluster does not have are omitted', () => {
  expect(textOf('etcd', {})).toBeUndefined();
  expect(textOf('Certificates', {})).toBeUndefined();
  expect(textOf('Disk', {})).toBeUndefined();
  expect(summarizeResources({ warnings: [], disk: null, members: [], certificates: [], etcd: [] }, 0)).toEqual([]);
});

test('the certificate that expires first is shown', () => {
  const certificates = [30, 10].map(days => ({ file: `${days}.crt`, endsAtMs: days * 86_400_000 }));
  expect(textOf('Certificates', { certificates })).toBe('good for 10 days');
});
