import { describe, expect, it } from 'vitest';
import { mapLsnFloorToCurrentTimeline, type ServerRoleReport } from '../../../src/routing/index.ts';
import { type Addresses, detachC, direct, hosted, primary, replica, Scene } from './scene.ts';

const pair = (name: string, timeline: number, change: Partial<ServerRoleReport> = {}) => ({
  writer: { [name]: primary(timeline, { uptimeMs: 1e9, ...change }) },
  reader: { [`${name}-replica`]: replica(timeline, change) },
});
const UPGRADED = pair('upgraded', 1, { systemIdentifier: '9' });
const STATES: Record<string, Addresses> = {
  blue: pair('blue', 2),
  green: pair('green', 2, { systemIdentifier: '8', lsn: 50n }),
  swapped: { writer: UPGRADED.reader, reader: UPGRADED.writer },
  older: pair('older', 1, { lsn: 60n }),
  copy: pair('copy', 2, { lsn: 70n }),
  restored: pair('restored', 3, { lsn: 80n }),
  half: { ...pair('blue', 2), writer: pair('half', 2, { lsn: 200n }).writer },
};

describe('once the servers have settled', () => {
  const names = Object.keys(STATES);
  it.each(names)('a router that began with %s agrees with a new one after any change and its rollback', first => {
    for (const path of names.map(second => [second, first])) {
      const scene = new Scene(STATES[first]!);
      for (const name of path) {
        const state = STATES[name]!;
        const previous = scene
          .stay(1, state)
          .discovery.listRunsAt('writer:5432')
          .find(run => !(run in state['writer']!));
        if (previous) scene.poll(previous, null);
        const [running, fresh] = [scene.stay(15, state), new Scene(state).stay(15, state)];
        expect([running.roles, running.alarms], `${path}`).toEqual([fresh.roles, fresh.alarms]);
      }
    }
  });

  it("a replica is dropped if the reader's name has left it, but not while the name alternates", () => {
    const scene = new Scene({ writer: { A: primary(1) }, reader: { B: replica(1) } });
    const next = { reader: { X: replica(1) } };
    scene.stay(19, next, '10.0.0.2').survey('reader', { B: replica(1) });
    expect(scene.stay(19, next, '10.0.0.2').roles).toBe('A B X');
    expect(scene.stay(2, next, '10.0.0.2').discovery.topology.replicas).toMatchObject([
      { id: 'reader:5432', identity: { run: 'X' } },
    ]);
  });

  const rotate = (scene: Scene, runs: string): Scene =>
    [...runs].reduce((each, run) => each.stay(5, { reader: { [run]: replica(1) } }, `ip-${run}`), scene);
  const rotating = () => rotate(new Scene({ writer: { A: primary(1) }, reader: {} }), 'BCBCB');
  it.each([
    ['keeps a replica that it skips for a minute', 'C'.repeat(12), 'A B C'],
    ['loses one that it skips for five minutes', 'C'.repeat(61), 'A C'],
    ['loses its former replicas while it rotates among new ones', 'XY'.repeat(31), 'A X Y'],
  ])('a name that rotates %s', (_, runs, roles) => expect(rotate(rotating(), runs).roles).toBe(roles));

  const [old, next] = [{ X: primary(1) }, { B: primary(2) }];
  const failedOver = () => new Scene({ writer: { A: primary(1) } }).survey('writer', next);
  const displaced = () => failedOver().stay(60, { writer: old });
  it.each<[string, () => Scene, string]>([
    ['a deposed primary gets no writes while its successor answers', displaced, '-'],
    ['the successor gets them when the name returns', () => displaced().survey('writer', next), 'B'],
    [
      'the deposed one gets them when the successor is gone',
      () => displaced().poll('B', null).stay(7, { writer: old }),
      'X',
    ],
    ['but not at once', () => displaced().poll('B', null).stay(4, { writer: old }), '-'],
    [
      'nor while a replica streams from the successor',
      () => new Scene(pair('blue', 2)).poll('blue', null).stay(60, { writer: old }),
      '- blue-replica',
    ],
    [
      "nor while the successor's address is silent",
      () => direct().poll('A', null).poll('B', primary(2)).poll('B', null).poll('C', null).stay(60, { a: old }),
      '-',
    ],
    [
      "a detached replica gets none while the primary's address is silent",
      () =>
        detachC(hosted())
          .poll('A', null)
          .stay(60, { reader: { C: primary(2) } }),
      '-',
    ],
    [
      'nor behind the balancer of the primary',
      () =>
        detachC(new Scene({ all: { A: primary(1), C: replica(1) } }))
          .poll('A', null)
          .stay(60, { all: { C: primary(2) } }),
      '-',
    ],
  ])('%s', (_, play, roles) => expect(play().roles).toBe(roles));
});

it.each<[string, string, ServerRoleReport, number | undefined]>([
  ['a restart', 'X', primary(1), undefined],
  ['the promotion of a replica that was behind', 'B', primary(2, { lsn: 90n }), undefined],
  ['the promotion of a hidden standby', 'X', primary(2), undefined],
  ['a major upgrade', 'X', primary(1, { systemIdentifier: '8' }), 1],
  ['a restored snapshot', 'X', primary(1, { lsn: 90n }), 1],
  ['a point-in-time restore', 'X', primary(2, { lsn: 90n }), 1],
  ['a switch to a running copy', 'X', primary(1, { uptimeMs: 60_000 }), 1],
])('the generation after %s', (_, run, report, generation) => {
  const { topology } = hosted()
    .poll('A', null)
    .survey('writer', { [run]: report }).discovery;
  expect([topology.primary.kind, topology.generation]).toEqual(['open', generation]);
});

it('no read waits for WAL that a failover has lost', () => {
  const scene = direct()
    .poll('A', null)
    .poll('B', primary(2, { lsn: 90n }))
    .poll('B', primary(2, { lsn: 95n }));
  const map = (lsn: bigint) => mapLsnFloorToCurrentTimeline({ timeline: 1, lsn }, scene.discovery.topology).lsn;
  expect([map(80n), map(100n)]).toEqual([80n, 90n]);
});
