// Formats the list of clients as the result of `SHOW understudy.clients`.

import { setImmediate as nextTurn } from 'node:timers/promises';
import {
  type ClientGroup,
  describeActivityGaps,
  type SessionActivity,
  summarizeSessions,
} from '@understudy/core/activity';
import type { LocalStatementResult } from '@understudy/router';
import { backend, encodeNoticeResponse } from '@understudy/wire';
import { type ActivitySnapshot, PAGE_SIZE } from '../activity/collect.ts';

/** A longer list begins with a row for each of the largest groups. */
const MAX_CLIENTS_WITHOUT_COUNTS = 1000;

const formatSeconds = (ms: number | null): string | null => (ms === null ? null : (ms / 1000).toFixed(1));

const COLUMNS: Readonly<Record<string, (session: SessionActivity) => string | null>> = {
  id: each => each.id,
  user: each => each.role,
  database: each => each.database,
  application_name: each => each.application,
  from: each => each.clientAddress,
  state: each => each.state,
  state_s: each => formatSeconds(each.stateAgeMs),
  transaction_s: each => formatSeconds(each.transactionAgeMs),
  wait: each => each.waitEvent,
  blocked_by: each => each.blockedBy.join(', '),
  blocks: each => each.blocks.join(', '),
  blocks_replay: each => each.blocksReplay,
  backends: each => each.backends.join(', '),
  statement: each => each.statement,
  tls: each => (each.tls ? 'on' : 'off'),
  connected_s: each => formatSeconds(each.connectedMs),
  last_route: each => each.lastRoute,
  proxy: each => each.proxy,
  worker: each => each.worker?.toString() ?? null,
  pinned_by: each => each.pins.join(', '),
};
export const CLIENT_COLUMNS: readonly string[] = Object.keys(COLUMNS);
const CELLS = Object.values(COLUMNS);

function formatGroup({ application, address, clients, ...counts }: ClientGroup): (string | null)[] {
  const state = `${clients} clients: ${counts.active} active, ${counts.idleInTransaction} idle in transaction, ${counts.pinned} pinned`;
  const cells: Record<string, string> = { application_name: application, from: address, state };
  return CLIENT_COLUMNS.map(name => cells[name] ?? null);
}

/** Has only the sessions whose role `maySee` accepts. Other clients are served between the pages of rows. */
export async function formatClientsTable(
  snapshot: Pick<ActivitySnapshot, 'sessions' | 'gaps'>,
  maySee: (role: string) => boolean,
): Promise<LocalStatementResult> {
  await nextTurn();
  const { total, groups, sessions } = summarizeSessions(snapshot.sessions.filter(({ role }) => maySee(role)));
  const message = describeActivityGaps(snapshot.gaps);
  const messages = message === '' ? [] : [encodeNoticeResponse({ severity: 'WARNING', code: '01000', message })];
  for (let start = 0; start < total; start += PAGE_SIZE) {
    await nextTurn();
    const page = sessions.slice(start, start + PAGE_SIZE);
    messages.push(Buffer.concat(page.map(session => backend.encodeDataRow(CELLS.map(cell => cell(session))))));
  }
  const rows = total > MAX_CLIENTS_WITHOUT_COUNTS ? groups.map(formatGroup) : [];
  return { columns: CLIENT_COLUMNS, rows, messages, tag: 'SHOW' };
}
