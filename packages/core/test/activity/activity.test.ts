import { expect, test } from 'vitest';
import {
  type BackendHolder,
  type ClientFilter,
  hasMovedOn,
  joinActivity,
  type MemberBackend,
  matchesFilter,
  type RouterClient,
  type SessionActivity,
} from '../../src/activity/index.ts';

const CLIENT: RouterClient = {
  id: '100',
  clientAddress: '::1:5000',
  application: 'web',
  role: 'app',
  database: 'shop',
  tls: false,
  connectedMs: 9000,
  state: 'idle',
  stateAgeMs: 5000,
  stateTag: '',
  transactionTag: '',
  transactionAgeMs: null,
  waitEvent: null,
  pins: [],
  lastRoute: '',
  statement: '',
};
const NO_LOCKS = { blockerPids: [], awaitedRelation: null, lockedRelations: [], blocksReplay: 'no' } as const;

function join(
  rows: Record<string, Partial<MemberBackend>>,
  holdersBefore: BackendHolder[] = [],
  holdersAfter = holdersBefore,
): SessionActivity[] {
  const backends = Object.entries(rows).map(([key, change]): [string, MemberBackend] => {
    const [member = '', pid] = key.split('/');
    return [key, { ...CLIENT, ...NO_LOCKS, member, pid: Number(pid), kind: 'user', transactionTag: 'ab', ...change }];
  });
  const workers = [{ proxy: 'p1', worker: 1, clients: [CLIENT], holdersBefore, holdersAfter }];
  return joinActivity({ workers, backends: new Map(backends), hasAllRouters: true });
}

test("a client is not blamed for the locks of its backend's previous holder", () => {
  const backends = { 'n1/1': {}, 'n1/2': { blockerPids: [1] } };
  expect(join(backends, [['n1/1', '100']])[0]).toMatchObject({ blocks: ['n1/2'] });
  expect(join(backends, [['n1/1', '99']], [['n1/1', '100']])).toMatchObject([
    { id: '100', backends: [], blocks: [] },
    { id: 'n1/1/ab' },
    { id: 'n1/2', blockedBy: ['n1/1/ab'] },
  ]);
});

test.each([
  [999, ['100']],
  [1000, ['100', 'n1/1/ab']],
])('a pooled backend that has been busy for %i ms without a client gives %j', (transactionAgeMs, ids) => {
  expect(join({ 'n1/1': { transactionAgeMs } }, [['n1/1', null]]).map(({ id }) => id)).toEqual(ids);
});

test.each<[Record<string, Partial<MemberBackend>>, string]>([
  [{ 'n1/1': { lockedRelations: ['5/7'] } }, 'n1/1'],
  [{ 'n1/1': { lockedRelations: ['6/7'] } }, 'replay'],
  [{ 'n2/3': { blocksReplay: 'yes' }, 'n3/3': { blocksReplay: 'yes' } }, 'n2/3'],
])('beside %j, a reader behind the startup process is blocked by %s', (others, blocker) => {
  const replica = { 'n2/1': { kind: 'startup' }, 'n2/2': { blockerPids: [1], awaitedRelation: '5/7' } } as const;
  expect(join({ ...replica, ...others }, [['n2/2', '100']])[0]).toMatchObject({ blockedBy: [blocker] });
});

test.each<[ClientFilter, Partial<SessionActivity>, boolean]>([
  [{ address: '::1' }, {}, true],
  [{ address: '10.0.0.1' }, { clientAddress: '10.0.0.12:5000' }, false],
  [{ application: '' }, {}, false],
  [{ application: 'web', role: 'other' }, {}, false],
  [{ ids: ['n1/1'] }, { backends: ['n1/1'] }, true],
  [{ idleForMs: 5000 }, {}, true],
  [{ idleForMs: 5001 }, {}, false],
  [{ idleForMs: 0 }, { state: 'active' }, false],
  [{ blocking: true }, { blocks: ['1'], transactionAgeMs: 1000 }, true],
  [{ blocking: true }, { blocks: ['1'], transactionAgeMs: 999 }, false],
  [{ blocking: true }, { blocks: ['1'], blockedBy: ['2'] }, false],
])('the filter %j on a client with %j gives %s', (filter, change, matches) => {
  expect(matchesFilter({ ...join({})[0]!, ...change }, filter)).toBe(matches);
});

test.each([
  ['idle', 'idle', false],
  ['idle', 'active', true],
  ['idle in transaction', 'idle', true],
])('a client that was %s and is now %s with other tags has moved on: %s', (before, state, expected) => {
  const listed = { state: before, stateTag: 'a', transactionTag: 'a' };
  expect(hasMovedOn({ state, stateTag: 'b', transactionTag: 'b' }, listed, 'terminate')).toBe(expected);
});
