// `understudy explain`: shows where the router would send a statement, and why, without running it.

import { EXIT_CODES, type ExitCode, type MemberId } from '@understudy/core/cluster';
import {
  CatalogGraph,
  CatalogIndex,
  CatalogSnapshot,
  describeClassificationReason,
  LatestCatalogLookup,
  type ParsedQuery,
  type QueryDestination,
  readCatalogChanges,
  SqlClassifier,
} from '@understudy/core/sql';
import { loadSqlParser } from '@understudy/router';
import pg from 'pg';
import type { StatusDocument } from '../../api/types.ts';
import type { ApiClient } from '../client/api-client.ts';
import { connectToApi } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';

/** Timeout for connecting to the database and for each catalog query. */
const CATALOG_TIMEOUT_MS = 5000;

export interface ExplainOptions extends CommonCliOptions {
  readonly sql: string;
  /** The database in which names are resolved. Defaults to the database in the cluster's URL. */
  readonly database?: string | undefined;
}

export interface RouteExplanation {
  /**
   * Where the statement must run: on the primary, on any fresh replica, on the session's current server, or in the
   * router itself.
   */
  readonly demand: QueryDestination;
  /**
   * Members that could run the statement now, outside a transaction. Empty if no member could, or if the statement
   * needs no particular server.
   */
  readonly servers: readonly MemberId[];
  readonly reason: string;
  /** Functions in the statement that the router cannot classify. The router assumes that such functions write. */
  readonly unknownFunctions: readonly string[];
  /** If this is a standby cluster, the address of the cluster that it replicates from; otherwise null. */
  readonly elsewhere: string | null;
}

/** Classifies the statement with the router's own classifier and prints the result. */
export async function run(context: CommandContext, options: ExplainOptions): Promise<ExitCode> {
  const api = await connectToApi(context, options, 'explain');
  const status = await api.status();
  const catalogLookup = new LatestCatalogLookup();
  await loadCatalog(api, catalogLookup, options.database ?? null);
  const { parsed } = new SqlClassifier({ parser: await loadSqlParser(), facts: catalogLookup }).classifyText(
    options.sql,
  );
  const explanation = explainRoute(parsed, status);
  context.terminal.out(options.json ? `${JSON.stringify(explanation)}\n` : formatExplanation(explanation));
  return EXIT_CODES.ok;
}

/**
 * Loads the database's catalog in the same way as the router. If loading fails, the catalog stays empty, and any
 * statement that uses a table is reported as going to the primary.
 */
async function loadCatalog(api: ApiClient, catalogLookup: LatestCatalogLookup, database: string | null): Promise<void> {
  try {
    const url = new URL(await api.connectionUrl('router'));
    if (database !== null) url.pathname = `/${encodeURIComponent(database)}`;
    const client = new pg.Client({
      connectionString: url.href,
      connectionTimeoutMillis: CATALOG_TIMEOUT_MS,
      query_timeout: CATALOG_TIMEOUT_MS,
    });
    client.on('error', () => undefined);
    await client.connect();
    try {
      const index = new CatalogIndex();
      const catalogReader = readCatalogChanges(index);
      let step = catalogReader.next();
      while (!step.done) step = catalogReader.next(await queryScalar(client, step.value));
      if (step.value !== null) index.apply(step.value);
      catalogLookup.snapshot = new CatalogSnapshot(new CatalogGraph(index), null);
    } finally {
      await client.end();
    }
  } catch {
    // Continue with an empty catalog. The output then reports the statement's relations and functions as unknown.
  }
}

/** Returns the first column of the first row. The value is left as text, because the catalog reader expects text. */
async function queryScalar(client: pg.Client, text: string): Promise<string | null> {
  const types = { getTypeParser: () => (value: string) => value } as never;
  const result = await client.query<[string | null]>({ text, rowMode: 'array', types });
  // A text with several statements has an array of results.
  return [result].flat().at(-1)?.rows[0]?.[0] ?? null;
}

export function explainRoute(parsed: ParsedQuery, status: StatusDocument): RouteExplanation {
  return {
    elsewhere: status.standby?.source ?? null,
    demand: parsed.destination,
    servers: eligibleServers(parsed.destination, status),
    reason: describeClassificationReason(parsed.reason),
    unknownFunctions: parsed.unknownFunctions.map(({ schema, name }) => (schema === null ? name : `${schema}.${name}`)),
  };
}

function eligibleServers(destination: QueryDestination, status: StatusDocument): readonly MemberId[] {
  const primary = status.primary === null || status.verdict === 'no-primary' ? [] : [status.primary];
  switch (destination) {
    case 'primary':
      return primary;
    case 'replica': {
      const replicas = status.members
        .filter(({ role, state, replayPaused }) => role === 'replica' && state === 'running' && !replayPaused)
        .map(member => member.id);
      return replicas.length > 0 ? replicas : primary;
    }
    case 'session':
    case 'router':
      return [];
    default:
      return destination satisfies never;
  }
}

const DESTINATION_DESCRIPTIONS: Readonly<Record<QueryDestination, string>> = {
  replica: 'a replica that is fresh enough, otherwise the primary',
  primary: 'the primary',
  session: 'the current server of the session; the router remembers what it changes',
  router: 'no server: the router answers it',
};

function formatExplanation({ demand, servers, reason, unknownFunctions, elsewhere }: RouteExplanation): string {
  const noServer =
    elsewhere === null ? 'nobody, so it waits' : `nobody, so it fails: this is a standby of ${elsewhere}`;
  const currentServers =
    demand === 'primary' || demand === 'replica' ? ` (now: ${servers.join(', ') || noServer})` : '';
  const unknownFunctionsLine =
    unknownFunctions.length === 0
      ? ''
      : `unknown   ${unknownFunctions.join(', ')}: the router does not know whether this writes, and assumes that it does\n`;
  return `goes to   ${DESTINATION_DESCRIPTIONS[demand]}${currentServers}\nwhy       ${reason}\n${unknownFunctionsLine}fresh     a replica answers once it has replayed what the session's consistency level requires; see docs/consistency.md\nnote      in a transaction, every statement goes to the server of the transaction\n`;
}
