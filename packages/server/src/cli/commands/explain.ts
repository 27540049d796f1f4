// `understudy explain`: asks the running router where it would send a statement, and why, without running it.

import { EXIT_CODES, type ExitCode, type MemberId, UnderstudyError } from '@understudy/core/cluster';
import { loadSqlParser } from '@understudy/router';
import { describeClassificationReason, type QueryDestination, SqlClassifier } from '@understudy/sql';
import pg from 'pg';
import { connectToClusterOrProxy } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { errorMessage } from '../output/failure.ts';

/** Timeout for connecting to the router, and for its answer. */
const ROUTER_TIMEOUT_MS = 10_000;

export interface ExplainOptions extends CommonCliOptions {
  readonly sql: string;
  /** The database and the role of the session. They default to those in the cluster's URL. */
  readonly database?: string | undefined;
  readonly role?: string | undefined;
}

interface Route {
  /** `none` if the statement would wait for a server, or fail. `session` occurs only without a router. */
  readonly demand: QueryDestination | 'none';
  /** Members that could run the statement now. */
  readonly servers: readonly MemberId[];
  readonly code: string;
  readonly reason: string;
  /** What to change so that a read runs on replicas, or an empty string. */
  readonly advice: string;
}

/** The output of `explain --json`. Its own route is the one outside a transaction. */
interface RouteExplanation extends Route {
  /** Null if the router has answered. Otherwise why it could not be asked; only the text was judged then. */
  readonly textOnly: string | null;
  /** The route as the first statement after BEGIN. Null without a router. */
  readonly inTransaction: Route | null;
  /** Functions in the statement that the router cannot classify. The router assumes that such functions write. */
  readonly unknownFunctions: readonly string[];
  /** If this is a standby cluster, the address of the cluster that it replicates from; otherwise null. */
  readonly elsewhere: string | null;
}

/** A row of `SET understudy.explain`. */
interface RouteRow {
  readonly destination: Route['demand'];
  readonly servers: string;
  readonly reason: string;
  readonly description: string;
  readonly advice: string;
  readonly unknown_functions: string;
}

export async function run(context: CommandContext, options: ExplainOptions): Promise<ExitCode> {
  const explanation = await askRouter(context, options).catch((error: unknown) => {
    const usageError = toUsageError(error, options);
    if (usageError !== null) throw usageError;
    return judgeText(options.sql, errorMessage(error));
  });
  context.terminal.out(options.json ? `${JSON.stringify(explanation)}\n` : formatExplanation(explanation));
  return EXIT_CODES.ok;
}

/** Returns the error to report if the options are at fault, and null if the router is. */
function toUsageError(error: unknown, { role }: ExplainOptions): UnderstudyError | null {
  if (error instanceof UnderstudyError) return error.code === 'bad-option' ? error : null;
  if (!(error instanceof pg.DatabaseError)) return null;
  const isAboutRole = role !== undefined && error.code === '42704' && error.message.startsWith('role ');
  if (!isAboutRole && error.code !== '3D000') return null;
  const option = isAboutRole ? '--role' : '--database';
  return new UnderstudyError('bad-option', { option, why: error.message, command: 'explain' });
}

async function askRouter(context: CommandContext, options: ExplainOptions): Promise<RouteExplanation> {
  const api = await connectToClusterOrProxy(context, options, 'explain');
  const [status, connectionUrl] = await Promise.all([api.clusterOrProxyStatus(), api.connectionUrl('router')]);
  const url = new URL(connectionUrl);
  if (options.database !== undefined) url.pathname = `/${encodeURIComponent(options.database)}`;
  const client = new pg.Client({
    connectionString: url.href,
    connectionTimeoutMillis: ROUTER_TIMEOUT_MS,
    query_timeout: ROUTER_TIMEOUT_MS,
  });
  client.on('error', () => undefined);
  await client.connect();
  try {
    const values = [options.sql, ...(options.role === undefined ? [] : [options.role])].map(pg.escapeLiteral);
    const { rows } = await client.query<RouteRow>(`SET understudy.explain = ${values.join(', ')}`);
    const [autocommit, transaction] = rows as [RouteRow, RouteRow];
    return {
      ...toRoute(autocommit),
      textOnly: null,
      inTransaction: toRoute(transaction),
      unknownFunctions: JSON.parse(autocommit.unknown_functions) as string[],
      elsewhere: 'kind' in status ? null : (status.standby?.source ?? null),
    };
  } finally {
    await client.end();
  }
}

function toRoute({ destination, servers, reason, description, advice }: RouteRow): Route {
  return {
    demand: destination,
    servers: servers === '' ? [] : servers.split(','),
    code: reason,
    reason: description,
    advice,
  };
}

async function judgeText(sql: string, textOnly: string): Promise<RouteExplanation> {
  const { parsed } = new SqlClassifier({ parser: await loadSqlParser() }).classifyText(sql);
  return {
    demand: parsed.destination,
    servers: [],
    code: parsed.reason.code,
    reason: describeClassificationReason(parsed.reason),
    advice: '',
    textOnly,
    inTransaction: null,
    unknownFunctions: parsed.unknownFunctions.map(({ schema, name }) => (schema === null ? name : `${schema}.${name}`)),
    elsewhere: null,
  };
}

const DESTINATION_DESCRIPTIONS: Readonly<Record<Route['demand'], string>> = {
  replica: 'a replica that is fresh enough, otherwise the primary',
  primary: 'the primary',
  session: 'the current server of the session; the router remembers what it changes',
  router: 'no server: the router answers it',
  none: 'no server at the moment, so it waits or fails',
};

function formatDestination({ demand, servers }: Route): string {
  return `${DESTINATION_DESCRIPTIONS[demand]}${servers.length === 0 ? '' : ` (now: ${servers.join(', ')})`}`;
}

function formatExplanation(explanation: RouteExplanation): string {
  const { demand, code, reason, advice, textOnly, inTransaction, unknownFunctions, elsewhere } = explanation;
  const lines: (readonly [label: string, text: string | false])[] = [
    ['text only', textOnly !== null && `no router was asked: ${textOnly}`],
    ['', textOnly !== null && 'Views, functions, policies, settings and lag can change the real route.'],
    [textOnly === null ? 'goes to' : 'may go to', formatDestination(explanation)],
    // The description of `fresh-replica` would repeat the destination.
    ['why', code === 'fresh-replica' ? 'the router classifies the statement as a read' : reason],
    ['source', demand === 'none' && elsewhere !== null && elsewhere],
    ['advice', advice !== '' && advice],
    [
      'unknown',
      unknownFunctions.length > 0 &&
        `${unknownFunctions.join(', ')}: not known to be free of writes, so assumed to write`,
    ],
    [
      'in BEGIN',
      inTransaction !== null &&
        (inTransaction.demand === demand
          ? 'the same, as the first statement of a transaction'
          : `${formatDestination(inTransaction)}: ${inTransaction.reason}`),
    ],
  ];
  return lines.flatMap(([label, text]) => (text === false ? [] : `${label.padEnd(10)}${text}\n`)).join('');
}
