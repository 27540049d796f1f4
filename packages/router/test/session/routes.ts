// Routing cases shared by the unit test of the routing decision and the tests of both frontends.

/** A session's earlier statements, the statement under test, and the server that should run it. */
export interface RouteCase {
  readonly what: string;
  readonly before: readonly string[];
  readonly statement: string;
  readonly to: 'primary' | 'replica';
}

/**
 * The cases assume a table
 * `routed (i int)`.
 */
export const ROUTES: readonly RouteCase[] = [
  { what: 'a read', before: [], statement: 'SELECT 1', to: 'replica' },
  { what: 'a read of more than one row', before: [], statement: 'VALUES (1), (2)', to: 'replica' },
  {
    what: 'a read that asks for the primary',
    before: [],
    statement: '/* understudy:primary */ SELECT 1',
    to: 'primary',
  },
  { what: 'a read that locks rows', before: [], statement: 'SELECT i FROM routed FOR UPDATE', to: 'primary' },
  { what: 'a write', before: [], statement: 'INSERT INTO routed VALUES (1)', to: 'primary' },
  {
    what: 'a write in a query',
    before: [],
    statement: 'WITH w AS (DELETE FROM routed RETURNING i) SELECT i FROM w',
    to: 'primary',
  },
  {
    what: 'a function that changes something',
    before: [],
    statement: 'SELECT pg_advisory_xact_lock(1)',
    to: 'primary',
  },
  {
    what: 'a read of a session whose route is set to primary',
    before: ["SET understudy.route = 'primary'"],
    statement: 'SELECT 1',
    to: 'primary',
  },
  {
    what: 'a read of a session with state that only the primary has',
    before: ['CREATE TEMPORARY TABLE routed (i int)'],
    statement: 'SELECT i FROM routed',
    to: 'primary',
  },
  { what: 'a read of a session that listens', before: ['LISTEN news'], statement: 'SELECT 1', to: 'replica' },
];
