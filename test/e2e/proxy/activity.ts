// Helpers for the tests of `understudy activity list`.

import type { Socket } from 'node:net';
import type { ActivityResponse, SessionActivity } from '@understudy/core/activity';
import type pg from 'pg';
import type { ProcessResult } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

/** Waits until the command lists a session with this client's own address, and with a backend. */
export function findSession(
  cluster: { command(...args: string[]): Promise<ProcessResult> },
  client: pg.Client,
): Promise<SessionActivity> {
  const { localAddress, localPort } = client.connection.stream as Socket;
  return until('the client in the list', async () => {
    const { stdout, stderr } = await cluster.command('activity', 'list', '--json');
    const { sessions } = JSON.parse(stdout || '{}') as Partial<ActivityResponse>;
    if (sessions === undefined) throw new Error(stdout + stderr);
    return (
      sessions.find(
        ({ clientAddress, backends }) => backends.length > 0 && clientAddress === `${localAddress}:${localPort}`,
      ) ?? null
    );
  });
}
