import { describe, expect, it } from 'vitest';
import {
  formatAddress,
  hasSurvivedRestart,
  isXidKnownToSuccessor,
  listMissingFunctions,
  parseAddress,
  parseAddresses,
  parsePatroniApis,
  parsePatroniMembers,
  parseServerRole,
  type ServerRoleReport,
} from '../../../src/routing/index.ts';
import { detachC, direct, hosted, primary, replica, Scene } from './scene.ts';

describe('topology discovery', () => {
  it('knows each server behind a balancer by itself, and one server at two addresses as one', () => {
    const { discovery } = new Scene({
      writer: { A: primary(1) },
      all: { A: primary(1), B: replica(1), C: replica(1) },
    });
    expect(discovery.topology.primary).toMatchObject({ server: { host: 'writer', identity: { serversAtAddress: 1 } } });
    expect(discovery.topology.replicas.map(({ id, identity }) => [id, identity?.serversAtAddress])).toEqual([
      ['all:5432', 3],
      ['all:5432#2', 3],
    ]);
    expect(discovery.describe().alarms).toEqual([]);
  });

  it('keeps the topology object if a report changes nothing for routing', () => {
    const scene = direct();
    const { topology } = scene.discovery;
    expect(scene.poll('A', primary(1, { lsn: 200n })).discovery.topology).toBe(topology);
  });

  it.each<[string, () => Scene, string]>([
    ['follows a failover', () => direct().poll('A', null).poll('B', primary(2)), 'B C'],
    ['waits until the old primary is known to be gone', () => direct().poll('B', primary(2)), 'A C'],
    ['follows it then', () => direct().poll('B', primary(2)).poll('A', null), 'B C'],
    [
      'follows a restart',
      () =>
        direct()
          .poll('A', null)
          .survey('a', { X: primary(1) }),
      'X B C',
    ],
    [
      'never returns to an older timeline',
      () =>
        direct()
          .poll('A', null)
          .poll('B', primary(2))
          .poll('B', null)
          .survey('a', { X: primary(1) }),
      '-',
    ],
    [
      'never returns to a replaced server',
      () =>
        hosted()
          .survey('writer', { X: primary(1) })
          .poll('X', null)
          .survey('writer', { A: primary(1) }),
      '-',
    ],
    ['stays on a healthy primary', () => detachC(direct()), 'A B'],
    ['does not take a detached replica when the primary stops', () => detachC(direct()).poll('A', null), '- B'],
    [
      'nor after its restart',
      () =>
        detachC(direct())
          .poll('A', null)
          .poll('C', null)
          .survey('c', { X: primary(2) }),
      '- B',
    ],
    [
      'nor behind a balancer',
      () =>
        detachC(hosted())
          .poll('A', null)
          .survey('reader', { B: replica(1), C: primary(2) }),
      '- B',
    ],
    [
      'takes the restarted primary instead',
      () =>
        detachC(direct())
          .poll('A', null)
          .survey('a', { X: primary(1) }),
      'X B',
    ],
    [
      'or the replica that is promoted next',
      () =>
        detachC(hosted())
          .poll('A', null)
          .poll('B', primary(2))
          .survey('writer', { B: primary(2) }),
      'B',
    ],
    ['takes a rival that the writer name leads to', () => detachC(hosted()).survey('writer', { C: primary(2) }), 'C B'],
    [
      'or that the old primary has joined',
      () =>
        detachC(direct())
          .poll('A', null)
          .survey('a', { X: replica(2) }),
      'C X B',
    ],
    [
      'takes neither if the name has moved, and both are writable',
      () =>
        detachC(hosted())
          .survey('reader', { A: primary(1) })
          .survey('writer', { C: primary(2) }),
      '-',
    ],
    [
      'takes neither of two promoted replicas',
      () => direct().poll('B', primary(2)).poll('C', primary(2)).poll('A', null),
      '-',
    ],
    ['takes neither of two at startup', () => new Scene({ a: { A: primary(1) }, b: { B: primary(2) } }), '-'],
    [
      'nor the one that is left',
      () => new Scene({ a: { A: primary(1) }, b: { B: primary(2) } }).poll('A', primary(1)).poll('A', null),
      '-',
    ],
    [
      'does not take another cluster',
      () =>
        direct()
          .poll('A', null)
          .survey('b', { X: primary(3, { systemIdentifier: '8' }) }),
      '- C',
    ],
    [
      'leaves out a replica of another cluster',
      () => direct().survey('b', { X: replica(1, { systemIdentifier: '8' }) }),
      'A C',
    ],
    ['leaves out a replica on a newer timeline', () => direct().poll('B', replica(2)), 'A C'],
    [
      'leaves out a replica that was ahead of the primary',
      () =>
        direct()
          .poll('B', replica(1, { lsn: 101n }))
          .poll('A', primary(1))
          .poll('A', primary(1, { lsn: 200n })),
      'A C',
    ],
    [
      'keeps a replica that has only reported later',
      () =>
        direct()
          .poll('B', replica(1, { lsn: 101n }))
          .poll('A', primary(1, { lsn: 101n })),
      'A B C',
    ],
    [
      'leaves out a replica that may follow a rival',
      () => detachC(direct()).poll('B', replica(1, { isTimelineExact: false })),
      'A',
    ],
    [
      'leaves out a replica without a position',
      () => direct().poll('B', replica(1, { refusedFunctions: ['pg_last_wal_replay_lsn'] })),
      'A C',
    ],
    [
      'uses no replica if the primary has no position',
      () => direct().poll('A', primary(1, { refusedFunctions: ['pg_walfile_name'] })),
      'A',
    ],
    ['drops a replica that has left a balancer', () => hosted().survey('reader', { B: replica(1) }), 'A B'],
    [
      'keeps replicas to which a name resolves in turn',
      () => hosted().survey('reader', { X: replica(1) }, '10.0.0.2'),
      'A B C X',
    ],
  ])('%s', (_, play, roles) => expect(play().roles).toBe(roles));

  it('keeps the roles and the term when two names swap', () => {
    const scene = new Scene({ writer: { A: primary(1) }, reader: { B: replica(1) } });
    scene
      .poll('A', null)
      .poll('B', primary(2))
      .survey('writer', { X: replica(2) });
    scene.survey('writer', { B: primary(2) }).survey('reader', { X: replica(2) });
    expect(scene.discovery.topology).toMatchObject({
      term: 2,
      firstOpenXid: '800',
      primary: { server: { host: 'writer', identity: { run: 'B' } } },
      replicas: [{ host: 'reader', identity: { run: 'X' } }],
    });
  });

  it('raises an alarm while two servers accept writes', () => {
    const scene = detachC(direct());
    expect(scene.alarms).toEqual(['several-primaries']);
    expect(scene.poll('C', null).alarms).toEqual([]);
    scene.discovery.recordFailure('c:5432', 'refused');
    expect(scene.poll('A', null).alarms).toEqual(['no-primary', 'address-unreachable']);
  });

  it('keeps exports off replicas without feedback', () => {
    expect(direct().discovery.topology.exportObstacle).toBeUndefined();
    expect(direct().poll('B', replica(1, { hasFeedback: false })).discovery.topology.exportObstacle).toBe(
      'no-standby-feedback',
    );
  });

  it('forgets a server whose address is removed', () => {
    const scene = direct();
    scene.discovery.setAddresses([parseAddress('a'), parseAddress('c')]);
    expect(scene.roles).toBe('A C');
  });
});

describe('the upstream of a replica', () => {
  const pair = (lsn: bigint, change = {}) => new Scene({ a: { A: primary(1, change) }, b: { B: replica(1, { lsn }) } });
  const steps = (at: (i: number) => [number, number]) => Array.from({ length: 15 }, (_, i) => at(i));
  const stalled = () => pair(100n).advance(...steps(() => [100, 200]));
  const outnumbered = () =>
    new Scene({ a: { A: primary(1, { senderCount: 1 }) }, b: { B: replica(1) }, c: { C: replica(1) } });
  const overtaken = () => pair(150n).advance([150, 100], [200, 200]);

  it.each<[string, () => Scene, string]>([
    ['is not assumed if it is behind', () => pair(50n), 'A'],
    ['or ahead', () => pair(150n), 'A'],
    ['or if the primary sends no WAL', () => pair(100n, { senderCount: 0 }), 'A'],
    ['or too little for all replicas', outnumbered, 'A'],
    [
      'except for those that move with it',
      () =>
        [200n, 300n].reduce(
          (scene, lsn) => scene.poll('A', primary(1, { lsn, senderCount: 1 })).poll('B', replica(1, { lsn })),
          outnumbered(),
        ),
      'A B',
    ],
    ['is confirmed by the same position', () => pair(50n).advance([100, 100]), 'A B'],
    ['or by keeping up', () => pair(50n).advance([190, 200], [290, 300], [390, 400], [490, 500]), 'A B'],
    [
      'also if polls are slow',
      () => Object.assign(pair(50n), { intervalMs: 3000 }).advance([190, 200], [290, 300], [390, 400]),
      'A B',
    ],
    ['or if it is always late', () => pair(50n).advance(...steps(i => [60 + 10 * i, 100 + 10 * i])), 'A B'],
    [
      'unless it gets later and later',
      () => pair(50n).advance(...[0, 15, 30].flatMap(n => steps(i => [50 + 10 * (n + i), 100 + 15 * (n + i)]))),
      'A replica-unused',
    ],
    ['but not by other WAL', () => pair(50n).advance(...steps(i => [50 + 20 * i, 200 + 90 * i])), 'A replica-unused'],
    ['stays confirmed under lag', () => pair(100n).advance(...steps(i => [100 + i, 900])), 'A B'],
    ['is in doubt if nothing arrives', stalled, 'A replica-unused'],
    [
      'also without a stream',
      () => pair(100n).stay(8, { a: { A: primary(1, { lsn: 200n }) }, b: { B: replica(1, { receiverPid: null }) } }),
      'A replica-unused',
    ],
    ['until it catches up', () => stalled().advance([200, 200]), 'A B'],
    ['is another server once it was ahead', overtaken, 'A replica-unused'],
    [
      'until it streams anew',
      () =>
        overtaken()
          .poll('B', replica(1, { lsn: 200n, receiverPid: '2' }))
          .poll('A', primary(1, { lsn: 200n })),
      'A B',
    ],
  ])('%s', (_, play, expected) => {
    const { roles, alarms } = play();
    expect([roles, ...alarms].join(' ')).toBe(expected);
  });

  it("is the primary also if a record ends where a segment's header would", () => {
    const at = (inRecovery: string) => parseServerRole([inRecovery, '0/3002028', '1'], []);
    expect(pair(100n).poll('B', at('t')).poll('A', at('f')).roles).toBe('A B');
  });
});

describe('a replica that hides its timeline', () => {
  type Positions = readonly [c: number, b: number];
  const failOver = (positions: readonly Positions[], change: Partial<ServerRoleReport> = {}): Scene =>
    positions.reduce(
      (scene, [c, b]) =>
        scene
          .poll('B', primary(2, { ...change, lsn: BigInt(b) }))
          .poll('C', replica(1, { lsn: BigInt(c), isTimelineExact: false })),
      direct().poll('A', null),
    );
  const along = (at: (i: number) => Positions): Positions[] => [0, 1, 2, 3, 4].map(at);

  it.each<[string, readonly Positions[], Partial<ServerRoleReport>, number]>([
    ['is on the new one once it has caught up', along(i => [i < 4 ? 100 : 150, 150]), {}, 2],
    ['or has moved with the primary', along(i => (i < 4 ? [150, 150] : [200, 200])), {}, 2],
    ['or keeps up', along(i => [100 + 50 * i, 140 + 50 * i]), {}, 2],
    ['but not if it stays behind', along(i => [100, 150 + i]), {}, 1],
    ['or has stopped where the primary passes', along(i => [170, 150 + 10 * i]), {}, 1],
    ['or streams from another server', along(i => [100 + i, 100 + i]), { senderCount: 0 }, 1],
  ])('%s', (_, positions, change, timeline) => {
    const scene = failOver(positions, change);
    expect(scene.discovery.topology.replicas).toMatchObject([{ timeline }]);
    expect(scene.alarms).toEqual(timeline === 2 ? [] : ['replica-unused']);
  });
});

it.each<[string, Partial<ServerRoleReport>, object, boolean]>([
  ['survives a restart', {}, {}, true],
  ['also without an ID', {}, { transaction: null }, true],
  ['unless it came after the last poll', {}, { transaction: null, atMs: 99 }, false],
  ['or transactions are missing', { nextXid: '799' }, { transaction: null }, false],
  ['may be lost if it was not flushed', {}, { isFlushed: false }, false],
  ['if it is from an earlier primary', {}, { term: 0 }, false],
  ['if its ID is unused', { nextXid: '799' }, {}, false],
  ['if WAL is missing', { lsn: 99n }, {}, false],
  ['after a promotion', { timeline: 2 }, {}, false],
  ['on a server that ran beside the primary', { uptimeMs: 60_000 }, {}, false],
])('a commit %s', (_, server, change, expected) => {
  const { topology } = direct()
    .poll('A', null)
    .survey('a', { X: primary(1, server) }).discovery;
  const commit = { transaction: { xid: '799' }, term: 1, isFlushed: true, atMs: 0, ...change };
  expect(hasSurvivedRestart(commit, topology.externalRestart)).toBe(expected);
});

it.each<[string, object, boolean]>([
  ['is known to a promoted replica that has seen it', {}, true],
  ['but not if it is newer', { transaction: { xid: '800' } }, false],
  ['or was not flushed', { isFlushed: false }, false],
  ['or is from an earlier primary', { term: 0 }, false],
])("a commit's ID %s", (_, change, expected) => {
  const { topology } = direct()
    .poll('A', null)
    .poll('B', primary(2, { nextXid: '900' })).discovery;
  const commit = { transaction: { xid: '799' }, term: 1, isFlushed: true, atMs: 0, ...change };
  expect(isXidKnownToSuccessor(commit, topology)).toBe(expected);
});

describe('a primary that the replicas have left', () => {
  const deposed = () => detachC(direct()).poll('B', replica(2));
  const withLeader = (scene: Scene, leader: string): Scene => {
    const members = ['a', 'b', 'c'].map(host => ({ host, port: 5432, role: host === leader ? 'leader' : 'replica' }));
    scene.discovery.setAddresses(parsePatroniMembers({ members }));
    return scene;
  };
  const four = () =>
    detachC(new Scene({ a: { A: primary(1) }, b: { B: replica(1) }, c: { C: replica(1) }, d: { D: replica(1) } })).poll(
      'D',
      replica(2),
    );

  it('is the subject of the alarms', () => expect(deposed().alarms).toEqual(['no-primary', 'several-primaries']));

  it.each<[string, () => Scene, string]>([
    ['gets no writes', deposed, '-'],
    [
      'also if their timeline is hidden',
      () =>
        detachC(direct())
          .poll('B', replica(1, { isTimelineExact: false }))
          .poll('A', primary(1, { senderCount: 0 })),
      '-',
    ],
    ['or while the others are away', () => deposed().poll('B', null).poll('C', null), '-'],
    [
      'or after its restart',
      () =>
        deposed()
          .poll('C', null)
          .poll('A', null)
          .survey('a', { X: primary(1) }),
      '-',
    ],
    ['is replaced when it stops', () => deposed().poll('A', null), 'C B'],
    ['gets writes again when a replica returns', () => deposed().survey('b', { X: replica(1) }), 'A X'],
    ['keeps them while one replica stays', four, 'A B'],
    ['is not replaced if it is lost with that replica', () => four().poll('A', null).poll('B', null), '-'],
    ["is replaced by Patroni's leader", () => withLeader(detachC(direct()).poll('B', null), 'c'), 'C'],
    ['does not count as the leader', () => withLeader(deposed(), 'a'), '-'],
  ])('%s', (_, play, roles) => expect(play().roles).toBe(roles));
});

describe('parseServerRole', () => {
  it('prefers the exact timeline to the stored one', () => {
    expect(parseServerRole(['t', '0/3000060', '2', '1'], [])).toMatchObject({
      role: 'replica',
      lsn: 0x3000060n,
      timeline: 2,
      isTimelineExact: true,
    });
    expect(parseServerRole(['t', '0/3000060', null, '1'], [])).toMatchObject({ timeline: 1, isTimelineExact: false });
  });

  it("counts only the refused functions that the server's role needs", () => {
    const refused = ['pg_last_wal_replay_lsn', 'pg_control_system', 'pg_walfile_name'] as const;
    expect(listMissingFunctions(parseServerRole(['f'], refused))).toEqual(['pg_walfile_name']);
  });
});

describe('addresses', () => {
  it.each([
    ['db1', { host: 'db1', port: 5432 }],
    ['db1:6543', { host: 'db1', port: 6543 }],
    ['[::1]:6543', { host: '::1', port: 6543 }],
    ['postgres://app:secret@db1:6543/shop?x=1', { host: 'db1', port: 6543 }],
  ])('parses %s', (text, address) => {
    expect(parseAddress(text)).toEqual(address);
  });

  it.each(['', 'db1:', 'db1:0', 'db1:70000', 'db 1', 'a:1:2', 'postgres://a,b/db'])('rejects "%s"', text => {
    expect(() => parseAddress(text)).toThrow(/is not host, host:port/);
  });

  it('removes duplicates from a list', () => {
    expect(parseAddresses('db1, db2:5433,db1:5432').map(formatAddress)).toEqual(['db1:5432', 'db2:5433']);
    expect(() => parseAddresses('db1,,db2')).toThrow(/"" is not/);
  });

  it("parses the addresses of Patroni's API", () => {
    expect(parsePatroniApis('a, https://b:1/')).toEqual(['http://a:8008/cluster', 'https://b:1/cluster']);
    expect(() => parsePatroniApis('postgres://a')).toThrow(/http or https/);
  });

  it.each([
    ['leader', true, 2],
    ['replica', false, 2],
    ['leader', false, 1],
    ['promoted', false, 1],
  ])('with a %s left and pause %s, Patroni has %i members', (role, pause, count) => {
    expect(
      parsePatroniMembers({ members: [{ host: 'b', port: 1, role }], pause }, [{ host: 'a', port: 1 }]),
    ).toHaveLength(count);
  });

  it('parses the members in a Patroni response, and returns none for other bodies', () => {
    const response = {
      members: [{ host: '10.0.0.1', port: 5432 }, { host: '10.0.0.2', port: '5433' }, { name: 'no address' }],
    };
    expect(parsePatroniMembers(response).map(formatAddress)).toEqual(['10.0.0.1:5432', '10.0.0.2:5433']);
    for (const none of [null, [], 'text', {}, { members: 3 }]) expect(parsePatroniMembers(none)).toEqual([]);
  });
});
