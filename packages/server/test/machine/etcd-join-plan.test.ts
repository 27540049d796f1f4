import { describe, expect, test } from 'vitest';
import type { EtcdMember } from '../../../store/src/etcd/nodes.ts';
import { formatInitialCluster, type LocalEtcdNode, planEtcdJoin } from '../../src/machine/etcd-join-plan.ts';

const peer = (n: number): string => `https://10.0.0.${n}:2380`;
const node = (n: number, change: Partial<EtcdMember> = {}): EtcdMember => ({
  ID: `${n}00`,
  name: `e${n}`,
  peerURLs: [peer(n)],
  clientURLs: [`https://10.0.0.${n}:2379`],
  ...change,
});
const own = (change: Partial<LocalEtcdNode> = {}): LocalEtcdNode => ({
  name: 'e2',
  peerUrl: peer(2),
  hasData: false,
  ...change,
});
const ALL = [node(1), node(2), node(3)];

describe('planning how a machine joins etcd', () => {
  test('nothing is needed for a joint bootstrap or for a node that has data', () => {
    expect(planEtcdJoin(own(), null, false)).toEqual({ kind: 'no-change' });
    expect(planEtcdJoin(own({ hasData: true }), ALL, false)).toEqual({ kind: 'no-change' });
  });

  test('the last node of a new cluster is already registered', () => {
    expect(planEtcdJoin(own(), [node(1), node(2, { clientURLs: [] }), node(3)], false)).toEqual({
      kind: 'join-existing',
      nodeToRemove: null,
      mustAdd: false,
    });
  });

  test('a node that was added but never started is not added again', () => {
    const { name: _name, clientURLs: _urls, ...added } = node(2);
    expect(planEtcdJoin(own(), [node(1), node(3), added], false)).toEqual({
      kind: 'join-existing',
      nodeToRemove: null,
      mustAdd: false,
    });
  });

  test('a reinstalled machine replaces its previous node', () => {
    expect(planEtcdJoin(own(), ALL, false)).toEqual({ kind: 'join-existing', nodeToRemove: node(2), mustAdd: true });
  });

  test('a machine takes over a node name only if replacing is allowed', () => {
    const moved = own({ peerUrl: peer(4) });
    expect(planEtcdJoin(moved, ALL, false)).toEqual({ kind: 'name-conflict', existingNode: node(2) });
    expect(planEtcdJoin(moved, ALL, true)).toEqual({ kind: 'join-existing', nodeToRemove: node(2), mustAdd: true });
  });

  test('a node whose data has moved to another machine gets its new address only if replacing is allowed', () => {
    const moved = own({ peerUrl: peer(4), hasData: true });
    expect(planEtcdJoin(moved, ALL, false)).toEqual({ kind: 'name-conflict', existingNode: node(2) });
    expect(planEtcdJoin(moved, ALL, true)).toEqual({ kind: 'change-address', existingNode: node(2) });
  });

  test('an additional machine is added', () => {
    expect(planEtcdJoin(own({ name: 'e4', peerUrl: peer(4) }), ALL, false)).toEqual({
      kind: 'join-existing',
      nodeToRemove: null,
      mustAdd: true,
    });
  });
});

test('initial-cluster lists all current nodes, and the joining node under its own name', () => {
  const { name: _name, ...unnamed } = node(4);
  const members = [node(3), unnamed, node(1)];
  expect(formatInitialCluster(own({ peerUrl: peer(4) }), members)).toBe(`e1=${peer(1)},e2=${peer(4)},e3=${peer(3)}`);
});
