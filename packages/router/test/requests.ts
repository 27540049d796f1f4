// Builds classified client requests and sessions for unit tests.

import { SqlClassifier } from '@understudy/sql';
import { SettingValueMap } from '../src/backend/settings-set.ts';
import { loadSqlParser } from '../src/catalog/sql-parser.ts';
import { addSqlTextToRequest, type ClientRequest, createRequest, endRequest } from '../src/requests/client-request.ts';
import { SessionSettings } from '../src/state/session-settings.ts';
import { createSessionState, type SessionState } from '../src/state/session-state.ts';

export const classifier: SqlClassifier = new SqlClassifier({ parser: await loadSqlParser() });

/** Returns a complete request that executes these texts. */
export function requestFromSql(...texts: readonly string[]): ClientRequest {
  const request = createRequest(texts.length === 1 ? 'query' : 'extended', 0);
  for (const text of texts) addSqlTextToRequest(request, classifier.classifyText(text), true);
  return endRequest(request, 'last');
}

type Values = Readonly<Record<string, string | null>>;

/** Returns a new session with these settings of its own, and these `defaults` of its role, database or cluster. */
export function createSession(settings: Values = {}, defaults: Values = {}): SessionState {
  const allDefaults: Values = { default_transaction_isolation: 'read committed', ...defaults };
  return createSessionState(
    { route: 'auto', consistency: 'strong', continuity: 'on', maxLagMs: 1000 },
    new SessionSettings(SettingValueMap.EMPTY.with(Object.entries(settings)), 'app', name => allDefaults[name] ?? null),
  );
}
