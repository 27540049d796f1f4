import { joinActivity, type RouterClient } from '@understudy/core/activity';
import { describe, expect, it } from 'vitest';
import { formatClientsTable } from '../../src/admin/clients-table.ts';
import { formatAdminTable } from '../../src/admin/tables.ts';

const ALL = (): boolean => true;

describe('the tables of several workers', () => {
  it('sums the counters', () => {
    const server = (member: string, reads: number) => ({
      member,
      role: 'replica' as const,
      address: 'h:1',
      timeline: 1,
      reads,
    });
    expect(formatAdminTable('servers', [[server('n2', 3), server('n3', 1)], [server('n2', 4)]], ALL).rows).toEqual([
      ['n2', 'replica', 'h:1', '1', '7'],
      ['n3', 'replica', 'h:1', '1', '1'],
    ]);
    const pool = (user: string, connections: number, idle: number, waiting: number) => ({
      server: 'n1',
      role: 'primary' as const,
      user,
      database: 'd',
      connections,
      idle,
      waiting,
    });
    expect(
      formatAdminTable('pools', [[pool('a', 2, 1, 0)], [pool('a', 3, 0, 7), pool('b', 1, 1, 0)]], ALL).rows,
    ).toEqual([
      ['n1', 'primary', 'a', 'd', '5', '1', '7'],
      ['n1', 'primary', 'b', 'd', '1', '1', '0'],
    ]);
    expect(
      formatAdminTable(
        'stats',
        [
          [['writes', 1]],
          [
            ['writes', 2],
            ['reads.n2', 5],
          ],
        ],
        ALL,
      ).rows,
    ).toEqual([
      ['writes', '3'],
      ['reads.n2', '5'],
    ]);
  });
});

it.each([
  [1000, []],
  [1001, [['web', '10.0.0.1', '1001 clients: 0 active, 0 idle in transaction, 0 pinned']]],
])('a table of %i clients begins with the counts %j', async (length, counts) => {
  const client: Omit<RouterClient, 'id'> = {
    clientAddress: '10.0.0.1:5',
    application: 'web',
    role: 'app',
    database: 'shop',
    tls: false,
    connectedMs: 0,
    state: 'idle',
    stateAgeMs: 0,
    stateTag: '',
    transactionTag: '',
    transactionAgeMs: null,
    waitEvent: null,
    pins: [],
    lastRoute: '',
    statement: '',
  };
  const clients = Array.from({ length }, (_, i) => ({ ...client, id: String(i) }));
  const workers = [{ proxy: 'p1', worker: 1, clients, holdersBefore: [], holdersAfter: [] }];
  const sessions = joinActivity({ workers, backends: new Map(), hasAllRouters: true });
  const { rows } = await formatClientsTable({ sessions, gaps: { missingMembers: [], missingProxies: [] } }, ALL);
  expect(rows.map(row => row.filter(Boolean))).toEqual(counts);
});
