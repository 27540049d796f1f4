// `understudy activity`: lists the clients of all routers and servers, and cancels or terminates them.

import {
  type ActivityAction,
  type ActivityResponse,
  type ClientFilter,
  type ClientGroup,
  describeActivityGaps,
  describeBlocked,
  describeState,
  type SessionActivity,
} from '@understudy/core/activity';
import { EXIT_CODES, type ExitCode, formatMeasuredDuration, UnderstudyError } from '@understudy/core/cluster';
import { connectToClusterOrProxy } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { formatTable, type TableColumn } from '../../output/table.ts';

const TIMEOUT_MS = 60_000;
const MAX_CELL_LENGTH = 100;
/** A longer list begins with counts, and is cut off here unless all rows are wanted. */
const MAX_ROWS = 30;

/** Clients choose the texts, which must not control the operator's terminal. */
const toPrintable = (text: string): string => text.replace(/\p{Cc}/gu, ' ');

function formatRows<Row>(
  rows: readonly Row[],
  cells: Record<string, (row: Row) => string | number>,
): readonly string[] {
  const columns = Object.entries(cells)
    .filter(([, cell]) => rows.some(row => cell(row) !== ''))
    .map(
      ([title, cell]): TableColumn<Row> => ({
        title,
        align: 'left',
        cell: row => toPrintable(String(cell(row))).slice(0, MAX_CELL_LENGTH) || '-',
        dropPriority: 0,
      }),
    );
  return formatTable(rows, columns, Number.POSITIVE_INFINITY);
}

const formatSessions = (sessions: readonly SessionActivity[]): readonly string[] =>
  formatRows(sessions, {
    ID: row => row.id,
    CLIENT: row => row.clientAddress,
    APPLICATION: row => row.application,
    ROLE: row => row.role,
    DATABASE: row => row.database,
    PROXY: row => row.proxy ?? '',
    BACKENDS: row => row.backends.join(' '),
    TRANSACTION: row => (row.transactionAgeMs === null ? '' : formatMeasuredDuration(row.transactionAgeMs)),
    'IN STATE': row => (row.state === 'unknown' ? '' : formatMeasuredDuration(row.stateAgeMs)),
    STATE: describeState,
    BLOCKS: describeBlocked,
    'PINNED BY': row => row.pins.join(', '),
    STATEMENT: row => row.statement,
  });

const formatGroups = (groups: readonly ClientGroup[]): readonly string[] =>
  formatRows(groups, {
    CLIENTS: row => row.clients,
    APPLICATION: row => row.application,
    ADDRESS: row => row.address,
    ACTIVE: row => row.active,
    'IDLE IN TRANSACTION': row => row.idleInTransaction,
    PINNED: row => row.pinned,
  });

function formatList({ total, groups, sessions }: ActivityResponse): readonly string[] {
  if (total === 0) return ['No client matches.'];
  return [
    ...(total > MAX_ROWS ? [...formatGroups(groups), ''] : []),
    ...formatSessions(sessions),
    ...(total > sessions.length ? [`These are ${sessions.length} of ${total} clients. --all shows the rest.`] : []),
  ];
}

interface Options extends CommonCliOptions, Omit<ClientFilter, 'idleForMs'> {
  readonly action?: ActivityAction;
  /** In milliseconds. */
  readonly idleFor?: number;
  readonly all?: boolean;
  readonly dryRun?: boolean;
}

export async function run(context: CommandContext, options: Options): Promise<ExitCode> {
  const { terminal } = context;
  const { action, ids, application, address, role, database, inTransaction, pinned, routed, blocking, dryRun, json } =
    options;
  const filter = {
    application,
    address,
    role,
    database,
    idleForMs: options.idleFor,
    inTransaction,
    pinned,
    routed,
    blocking,
  };
  if (action !== undefined && !ids?.length && Object.values(filter).every(value => value === undefined)) {
    const why = 'choose the clients by ID, or with an option such as --application';
    throw new UnderstudyError('bad-option', { option: 'ID', why, command: `activity ${action}` });
  }
  const client = await connectToClusterOrProxy(context, options, 'activity');
  const print = (result: object, lines: () => readonly string[]): void =>
    terminal.out(`${json ? JSON.stringify(result) : lines().join('\n')}\n`);
  const reportGaps = (list: ActivityResponse): ExitCode => {
    const gaps = describeActivityGaps(list);
    if (gaps !== '' && !json) terminal.err(`${toPrintable(gaps)}\n`);
    return gaps === '' ? EXIT_CODES.ok : EXIT_CODES.degraded;
  };
  if (action === undefined) {
    const list = await client.activity({ ...filter, limit: json || options.all ? undefined : MAX_ROWS }, TIMEOUT_MS);
    print(list, () => formatList(list));
    return reportGaps(list);
  }
  const request = { action, ...filter, ids: ids?.length ? ids : undefined, dryRun };
  const result = await client.stopClients(request, TIMEOUT_MS);
  print(result, () => [...(dryRun ? formatList(result) : []), result.message]);
  return dryRun ? reportGaps(result) : EXIT_CODES.ok;
}
