import { expect, it } from 'vitest';
import { checkStatus, type StatusClaims, type StatusHistory, type StatusSample } from './status-checker.ts';

const HEALTHY: StatusClaims = { verdict: 'healthy', primary: 'n1', summary: '', areWritesBlocked: false, blamed: [] };
const SECONDS = Array.from({ length: 11 }, (_, i) => i);
const ETCD_DOWN = { etcdOutages: [{ fromMs: 0, toMs: 10_000 }] };

const commitsAt = (...seconds: number[]) => ({ commits: seconds.map(s => ({ atMs: s * 1000, member: 'n1' })) });
const says = (change: Partial<StatusClaims>) => ({ answer: { ...HEALTHY, verdict: 'degraded' as const, ...change } });

/** By default n1 commits every second, and says so. The samples of `changedSeconds` differ by `change`. */
function check(change: Partial<StatusSample>, history: Partial<StatusHistory>, changedSeconds = SECONDS): string[] {
  const samples = SECONDS.flatMap((second): StatusSample[] => {
    const sample = { source: 'n1', atMs: second * 1000, answer: HEALTHY, passesPrimaryCheck: true };
    return [
      { ...sample, ...(changedSeconds.includes(second) && change) },
      { ...sample, source: 'n3', answer: 'absent' },
    ];
  });
  return checkStatus({ samples, ...commitsAt(...SECONDS), etcdOutages: [], drains: [], ...history });
}

it.each([
  ['a healthy cluster', {}, {}],
  ['slow commits', {}, commitsAt(0, 4, 8)],
  ['an outage that is reported', says({ verdict: 'no-primary', primary: null, blamed: ['n1'] }), commitsAt(0)],
  ['the pause of a switchover', {}, { ...commitsAt(0, 7, 8), drains: [{ fromMs: 0, toMs: 5000 }] }],
  ['a lost replica', says({ blamed: ['n2'] }), {}],
  ['an etcd outage that is reported', says({ summary: 'etcd is down' }), ETCD_DOWN],
])('accepts %s', (_, change, history) => {
  expect(check(change, history)).toEqual([]);
});

it.each([
  ['n1 says healthy, but nothing commits after 0 ms', {}, commitsAt(0, 7, 8)],
  ['n1 says healthy, but nothing commits after 0 ms', {}, commitsAt()],
  ['n1 denies writes, but n1 commits', says({ verdict: 'no-primary', primary: null }), {}],
  ['n1 denies writes, but n1 commits', says({ areWritesBlocked: true }), {}],
  ['n1 names n2 as the primary, but n1 commits', says({ primary: 'n2' }), {}],
  ['n1 blames n1, which commits', says({ blamed: ['n1'] }), {}],
  ['n1 fails /primary, but n1 commits', { passesPrimaryCheck: false }, {}],
  ['n2 passes /primary, but n1 commits', { source: 'n2' }, {}],
  ['n1 gives no status', { answer: 'silent' as const }, {}],
  ['n1 does not say that etcd is down', says({}), ETCD_DOWN],
  ['n1 blames members, but only etcd is down', says({ summary: 'etcd is down', blamed: ['n2'] }), ETCD_DOWN],
])('finds that %s', (claim, change, history) => {
  expect(check(change, history)).toEqual([`from 0 ms, ${claim}`]);
});

it('allows a wrong claim for the detection time, which starts again after a right one', () => {
  expect(check({ answer: 'silent' }, {}, [0, 1, 2, 3, 4, 5, 7, 8])).toEqual([]);
  expect(check({ answer: 'silent' }, {}, [1, 2, 3, 4, 5, 6, 7])).toEqual(['from 1000 ms, n1 gives no status']);
});
