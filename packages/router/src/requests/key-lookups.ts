// Saves a lane's backend the planning of unnamed statements whose plan cannot depend on their parameters.
//
// Such a statement is prepared once under a name. A prepared statement keeps its parameter types, and overlooks a new
// table that hides its own. The first Parse of each socket write is therefore still sent. If its description differs,
// the reads of that write are retried.

import type { BackendConnection } from '../backend/connection.ts';
import { FOR_CLIENT } from '../backend/pending-responses.ts';
import {
  acceptParse,
  beginParse,
  type ClientPreparedStatement,
  linkStatement,
  type PrepareOutcome,
  refuseParse,
} from '../backend/prepared-statements.ts';
import type { BackendPreparedStatement, CachedQueryText, QueryTextCache } from '../backend/query-text-cache.ts';
import { DESCRIBE_UNNAMED, DescribeHandler } from '../backend/statement-description.ts';
import type { ClientMessage, ClientRequest } from './client-request.ts';

interface Plan {
  readonly statement: BackendPreparedStatement;
  readonly nameResolutionKey: string;
  readonly recordOutcome: (outcome: PrepareOutcome) => void;
  /** The reads that rely on the latest Parse, and the connection's `writeCount` when that was queued. */
  check: { readonly writeCount: number; readonly reads: ClientRequest[] } | null;
}

/** The connection's statement cache limits the statements on the backend, and the text cache limits these entries. */
const plansByConnection = new WeakMap<BackendConnection, WeakMap<CachedQueryText, Plan>>();

/**
 * Sends or answers the unnamed Parse of a key lookup. Returns false if the caller must send it as usual. The caller
 * must withhold the response, and retry the request after an error or `resultTypeChanged`.
 */
export function sendKeyLookupParse(
  message: ClientMessage,
  request: ClientRequest,
  connection: BackendConnection,
  textCache: QueryTextCache,
): boolean {
  const statement = message.statement!;
  const plan = plansByConnection.get(connection)?.get(statement.text);
  if (plan?.statement.description === null) return false;
  const encoding = connection.parameters.get('client_encoding');
  if (plan?.nameResolutionKey !== connection.nameResolutionKey || !connection.statementCache.has(plan.statement)) {
    plan?.recordOutcome('mismatched');
    textCache.counts.sent += 1;
    beginParse(statement, encoding, 'backend');
    prepare(statement, connection, textCache);
    return true;
  }
  linkStatement(statement, plan.statement);
  beginParse(statement, encoding, 'cache');
  acceptParse(statement, plan.statement.description);
  const isChecked = plan.check?.writeCount === connection.writeCount;
  textCache.counts[isChecked ? 'reused' : 'sent'] += 1;
  if (isChecked) connection.answerParse(FOR_CLIENT);
  else sendCheck(message, plan, connection);
  plan.check!.reads.push(request);
  return true;
}

function prepare(statement: ClientPreparedStatement, connection: BackendConnection, textCache: QueryTextCache): void {
  const { nameResolutionKey, appliedSettings, statementCache } = connection;
  const prepared = linkStatement(
    statement,
    textCache.createUnsharedStatement(statement.text, appliedSettings.parserSettingsKey),
  );
  const recordOutcome = statementCache.add(prepared);
  const plans = plansByConnection.get(connection) ?? new WeakMap<CachedQueryText, Plan>();
  plansByConnection.set(
    connection,
    plans.set(statement.text, { statement: prepared, nameResolutionKey, recordOutcome, check: null }),
  );
  connection.exchange(prepared.parseMessage);
  connection.exchange(
    prepared.describeMessage,
    new DescribeHandler(FOR_CLIENT, description => {
      prepared.description = description;
      recordOutcome(description === null ? 'absent' : 'prepared');
      if (description === null) plans.delete(statement.text);
      if (statement.backendStatement !== prepared) return;
      if (description === null) refuseParse(statement);
      else acceptParse(statement, description);
    }),
  );
}

function sendCheck(parse: ClientMessage, plan: Plan, connection: BackendConnection): void {
  const expected = plan.statement.description!;
  plan.check = { writeCount: connection.writeCount, reads: [] };
  const { reads } = plan.check;
  connection.forward(parse);
  connection.exchange(
    DESCRIBE_UNNAMED,
    new DescribeHandler(
      FOR_CLIENT,
      description => {
        const checked = reads.splice(0);
        if (description === expected) return;
        plan.recordOutcome('mismatched');
        // A read that has left the lane may be running elsewhere by now.
        for (const { messages, progress } of checked)
          if (messages.some(({ statement }) => statement?.backendStatement === plan.statement))
            progress.recordResultTypeChange();
      },
      expected,
    ),
  );
}
