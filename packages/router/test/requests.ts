// Builds classified client requests for unit tests.

import { SqlClassifier } from '@understudy/core/sql';
import { loadSqlParser } from '../src/catalog/sql-parser.ts';
import { addSqlTextToRequest, type ClientRequest, createRequest } from '../src/requests/client-request.ts';

export const classifier: SqlClassifier = new SqlClassifier({ parser: await loadSqlParser() });

/** Returns a complete request that executes these texts. */
export function requestFromSql(...texts: readonly string[]): ClientRequest {
  const request = createRequest(texts.length === 1 ? 'query' : 'extended', 0);
  for (const text of texts) addSqlTextToRequest(request, classifier.classifyText(text), true);
  request.complete = true;
  return request;
}
