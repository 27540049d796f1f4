// `understudy explain`: shows where the router would send a statement, and why, without running it.

import { EXIT, type ExitCode, type MemberId } from '@understudy/core/cluster';
import { DatabaseEvidence, type Demand, describeReason, LearnedFacts, readCatalog, SqlClassifier, type Unit } from '@understudy/core/sql';
import pg from 'pg';
import type { StatusDocument } from '../../api/types.ts';
import { sqlParser } from '@understudy/router/statements/sql-parser';
import type { ApiClient } from '../api-client.ts';
import type { CommandContext, TargetOptions } from '../context.ts';
import { connect } from '../target.ts';

/** Timeout for connecting to the database and for each catalog query. */
const DEADLINE_MS = 5000;

export interface ExplainOptions extends TargetOptions {
  readonly sql: string;
  /** The database in which names are resolved. Defaults to the database in the cluster's URL. */
  readonly database?: string | undefined;
}

export interface Explanation {
  readonly demand: Demand;
  /** Members that could run the statement now, outside a transaction. Empty if the statement needs no particular server. */
  readonly servers: readonly MemberId[];
  readonly reason: string;
  /** Functions that are unknown to the router, which therefore assumes that they write. */
  readonly unknownFunctions: readonly string[];
  /** The source of a standby cluster, which has no primary; null for any other cluster. */
  readonly elsewhere: string | null;
}

/** Classifies the statement with the router's own classifier and prints the result. */
export async function run(context: CommandContext, options: ExplainOptions): Promise<ExitCode> {
  const api = await connect(context, options, 'explain');
  const status = await api.status();
  const facts = new LearnedFacts();
  await learn(api, facts, options.database ?? null);
  const { unit } = new SqlClassifier({ parser: await sqlParser(), facts }).classifyText(options.sql);
  const explanation = explain(unit, status);
  context.terminal.out(options.json ? `${JSON.stringify(explanation)}\n` : explanationText(explanation));
  return EXIT.ok;
}

/** Loads the database's catalog as the router does. If that fails the catalog stays empty, and statements on its relations are routed to the primary. */
async function learn(api: ApiClient, facts: LearnedFacts, database: string | null): Promise<void> {
  try {
    const url = new URL(await api.connectionUrl('router'));
    if (database !== null) url.pathname = `/${encodeURIComponent(database)}`;
    const client = new pg.Client({ connectionString: url.href, connectionTimeoutMillis: DEADLINE_MS, query_timeout: DEADLINE_MS });
    client.on('error', () => undefined);
    await client.connect();
    try {
      await client.query('BEGIN; SET LOCAL search_path = pg_catalog');
      const reading = readCatalog(new Map());
      let step = reading.next();
      while (!step.done) step = reading.next(await firstValue(client, step.value));
      facts.evidence = new DatabaseEvidence(step.value);
    } finally {
      await client.end();
    }
  } catch {
    // The output then reports the relation or function as unknown.
  }
}

/** Returns the first column of the first row as unparsed text, which the catalog reader expects. */
async function firstValue(client: pg.Client, text: string): Promise<string | null> {
  const types = { getTypeParser: () => (value: string) => value } as never;
  const { rows } = await client.query<[string | null]>({ text, rowMode: 'array', types });
  return rows[0]?.[0] ?? null;
}

export function explain(unit: Unit, status: StatusDocument): Explanation {
  return {
    elsewhere: status.standby?.source ?? null,
    demand: unit.demand,
    servers: serversFor(unit.demand, status),
    reason: describeReason(unit.reason),
    unknownFunctions: unit.unknownFunctions.map(({ schema, name }) => (schema === null ? name : `${schema}.${name}`)),
  };
}

function serversFor(demand: Demand, status: StatusDocument): readonly MemberId[] {
  const primary = status.primary === null || status.verdict === 'no-primary' ? [] : [status.primary];
  switch (demand) {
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
      return demand satisfies never;
  }
}

const PLACES: Readonly<Record<Demand, string>> = {
  replica: 'a replica that is fresh enough, otherwise the primary',
  primary: 'the primary',
  session: 'the current server of the session; the router remembers what it changes',
  router: 'no server: the router answers it',
};

function explanationText({ demand, servers, reason, unknownFunctions, elsewhere }: Explanation): string {
  const nobody = elsewhere === null ? 'nobody, so it waits' : `nobody, so it fails: this is a standby of ${elsewhere}`;
  const now = demand === 'primary' || demand === 'replica' ? ` (now: ${servers.join(', ') || nobody})` : '';
  const unknown =
    unknownFunctions.length === 0
      ? ''
      : `unknown   ${unknownFunctions.join(', ')}: the router does not know whether this writes, and assumes that it does\n`;
  return `goes to   ${PLACES[demand]}${now}\nwhy       ${reason}\n${unknown}fresh     a replica answers once it has replayed what the session's consistency level requires; see docs/consistency.md\nnote      in a transaction, every statement goes to the server of the transaction\n`;
}
