// Internal queries that make it possible to resolve an in-doubt commit: the ID of the open transaction, and the backend's view of the connection.

import { frontend } from '@understudy/wire';
import { type Expectation, VISIBLE } from './expectations.ts';
import { SERVER_NAME_PREFIX } from './statements.ts';
import type { Way } from './ending.ts';
import type { ServerConnection } from './server-connection.ts';

/** Returns the transaction's ID, or null if it has none. */
const ID = question('transaction_id', 'SELECT pg_catalog.pg_current_xact_id_if_assigned()');
/** The client address and port as the server sees them, and two timestamps that identify the server's incarnation. The start time is computed as in the agent's observation of the server. Parsed by {@link recordPeerInfo}. */
export const PEER_COLUMNS = `pg_catalog.host(pg_catalog.inet_client_addr()), pg_catalog.inet_client_port(),
     (extract(epoch FROM pg_catalog.pg_postmaster_start_time()) OPERATOR(pg_catalog.*) 1000)::pg_catalog.int8,
     (extract(epoch FROM pg_catalog.pg_stat_get_bgwriter_stat_reset_time()) OPERATOR(pg_catalog.*) 1000)::pg_catalog.int8`;
const PEER = question('peer', `SELECT ${PEER_COLUMNS}`);

interface Question {
  readonly prepare: Buffer;
  /** Uses the unnamed portal. For when the transaction ends next, which destroys that portal anyway. */
  readonly ask: Buffer;
  /** Uses a named portal. For when the client may still be using the unnamed one. */
  readonly askBeside: Buffer;
}

function question(what: string, sql: string): Question {
  const name = `${SERVER_NAME_PREFIX}${what}`;
  return {
    // The Close frees the name, whatever the outcome of an earlier attempt.
    prepare: Buffer.concat([frontend.close({ kind: 'statement', name }), frontend.parse(name, sql)]),
    ask: Buffer.concat([frontend.bind('', name), frontend.execute()]),
    askBeside: Buffer.concat([frontend.bind(name, name), frontend.execute(name), frontend.close({ kind: 'portal', name })]),
  };
}

const hidden = (kind: keyof typeof VISIBLE, settle: Expectation['settle'] = null): Expectation => ({
  ...VISIBLE[kind],
  hidden: true,
  settle,
});
const BIND = hidden('bind');
const CLOSE = hidden('close');

/**
 * Queries the ID of the open transaction, in the same message group as the next messages. `onResult` receives the ID (xid8, in decimal), or null if the transaction has written nothing. It is not called if the connection is lost first.
 *
 * With `at-once`, the server flushes the result before it processes the following messages, which may include a commit.
 */
export function askTransactionId(to: ServerConnection, when: 'at-once' | 'with-the-next', told: (id: string | null) => void): void {
  const { prepared } = to;
  if (!prepared.knowsIdQuestion) prepare(ID, to, prepared.addIdQuestion());
  to.out.add(when === 'at-once' ? ID.ask : ID.askBeside);
  to.expect(BIND);
  expectRow(to, row => told(row?.[0] ?? null));
  if (when === 'at-once') to.out.add(frontend.FLUSH);
  else to.expect(CLOSE);
}

/** Stores the result of {@link PEER_INFO_COLUMNS} on the connection. */
export function notePeer(to: ServerConnection, row: readonly (string | null)[] | undefined): void {
  to.ending.way ??= wayOf(row, to);
  to.life = { startedAtMs: Number(row?.[2]), countingSinceMs: Number(row?.[3]) };
}

/** Queries the peer information, once per connection. The server flushes the result before it processes the following messages. */
export function learnPeer(to: ServerConnection): void {
  if (to.life !== null) return;
  prepare(PEER, to);
  to.out.add(PEER.askBeside);
  to.expect(BIND);
  expectRow(to, row => notePeer(to, row));
  to.expect(CLOSE);
  to.out.add(frontend.FLUSH);
}

function prepare({ prepare: messages }: Question, to: ServerConnection, settle: Expectation['settle'] = null): void {
  to.out.add(messages);
  to.expect(CLOSE);
  to.expect(hidden('parse', settle));
}

function expectRow(to: ServerConnection, told: (row: (string | null)[] | undefined) => void): void {
  const rows: (string | null)[][] = [];
  to.expect({ ...hidden('execute', ok => (ok ? told(rows[0]) : undefined)), rows });
}

function wayOf(seen: readonly (string | null)[] | undefined, { socket }: ServerConnection): Way {
  const [own, other] = [plain(socket.localAddress), plain(socket.remoteAddress)];
  if (own === undefined || seen?.[0] !== own || seen[1] !== String(socket.localPort)) return 'relayed';
  return own === other ? 'same-machine' : 'direct';
}

/** Converts an IPv4-mapped IPv6 address to the form that a server listening on IPv4 reports. */
const plain = (address: string | undefined): string | undefined => address?.replace(/^::ffff:/, '');
