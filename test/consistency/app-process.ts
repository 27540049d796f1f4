// An application process for the consistency test. Each request runs in a new session that starts from the request's
// token and returns a token for the next request, which any process may handle.

import { Pool } from '@understudy/client';
import type { AppRequest, AppResponse } from './app-messages.ts';
import { describeError } from './app-messages.ts';

const pool = new Pool({ connectionString: process.argv[2], consistency: 'session', max: 10 });
pool.on('error', () => undefined);

process.on('message', (request: AppRequest) => {
  void handleRequest(request).then(response => process.send?.(response));
});
process.on('disconnect', () => process.exit(0));

async function handleRequest({ id, sql, values, token }: AppRequest): Promise<AppResponse> {
  const session = pool.session(token);
  try {
    const { rows } = await session.query(sql, [...values]);
    return { id, rows, error: null, token: await session.settledToken() };
  } catch (error) {
    return { id, rows: [], error: describeError(error), token: session.token };
  }
}
