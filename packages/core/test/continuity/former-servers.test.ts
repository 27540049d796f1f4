import { expect, test } from 'vitest';
import { type ConnectionFacts, decideOnConnection } from '../../src/continuity/index.ts';
import type { RoutableServer, Topology } from '../../src/routing/index.ts';

const server = (id: string, host = id): RoutableServer => ({ id, host, port: 1, timeline: 1, weight: 1, zone: null });
const n1 = { kind: 'open', server: server('n1') } as const;
const TOPOLOGIES = {
  unchanged: { term: 1, primary: n1, replicas: [server('n2')] },
  'without n2': { term: 1, primary: n1, replicas: [] },
  'n2 has moved': { term: 1, primary: n1, replicas: [server('n2', 'elsewhere')] },
  election: { term: 2, primary: { kind: 'absent', reason: '' }, replicas: [] },
  'n2 is promoted': { term: 2, primary: { kind: 'open', server: server('n2') }, replicas: [] },
} satisfies Record<string, Omit<Topology, 'history'>>;

test.each<[string, ConnectionFacts['role'], ConnectionFacts['work'], keyof typeof TOPOLOGIES, string]>([
  ['n1', 'primary', 'commit', 'unchanged', 'keep'],
  ['n1', 'primary', null, 'election', 'close'],
  ['n1', 'primary', 'commit', 'election', 'await-transaction-id'],
  ['n2', 'replica', null, 'unchanged', 'keep'],
  ['n2', 'replica', 'response', 'n2 has moved', 'close'],
  ['n2', 'replica', null, 'without n2', 'close'],
  ['n2', 'replica', 'snapshot', 'without n2', 'finish-soon'],
  ['n2', 'replica', 'snapshot', 'election', 'close'],
  ['n2', 'replica', 'response', 'election', 'finish-soon'],
  ['n2', 'replica', 'response', 'n2 is promoted', 'finish'],
  ['n2', 'replica', 'snapshot', 'n2 is promoted', 'close'],
  ['n2', 'any', null, 'unchanged', 'keep'],
  ['n2', 'any', null, 'n2 is promoted', 'keep'],
  ['n1', 'any', null, 'n2 is promoted', 'close'],
])('a connection to %s as %s with work %s, topology "%s": %s', (member, role, work, name, expected) => {
  const facts = { member, address: server(member), role, term: 1, work };
  expect(decideOnConnection(facts, { ...TOPOLOGIES[name], history: [] })).toBe(expected);
});
