// Replays the messages with which real drivers connect and do one read-only unit of work. driver-messages.txt holds
// excerpts of recordings made with recorder.ts, with the tables replaced by one.

import { readFileSync, statSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { connectClient, type ProxyFixture, startProxyFixture } from '../support/proxy-fixture.ts';
import { until } from '../support/wait.ts';
import { formatWireMessage, WireClient } from '../support/wire-client.ts';
import { encodeMessage } from '../twin/messages.ts';
import type { Step } from '../twin/scenario.ts';
import { readScripts } from '../twin/scripts.ts';

const SCHEMA = `
  CREATE ROLE visitor;
  CREATE ROLE app LOGIN PASSWORD 'app' IN ROLE visitor;
  ALTER ROLE app SET log_statement = 'all';
  CREATE TABLE articles (id int PRIMARY KEY, title text, text text);
  GRANT SELECT ON articles TO PUBLIC`;

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await (await connectClient(fixture)).query(SCHEMA);
  const app = await connectClient(fixture, { user: 'app', password: 'app' });
  const isOnReplica = async () =>
    (await app.query('SELECT pg_is_in_recovery() AS is, count(*) FROM articles')).rows[0].is;
  await until('a read on the replica', async () => await isOnReplica());
});
afterAll(() => fixture?.close());

/** Returns the errors that the client got. */
async function replay([connect, ...steps]: readonly Step[]): Promise<string[]> {
  if (connect?.kind !== 'connect') throw new Error('a recording must begin with its login');
  const client = await WireClient.login(fixture.port, connect.user, 'app', connect.settings);
  const errors: string[] = [];
  for (const { messages } of steps.filter(step => step.kind === 'say')) {
    const encoded = messages.map(message => encodeMessage(message, { run: 0, slot: 0 }));
    // Some drivers wait for the description of their statement before they bind it.
    const flushEnd = messages.findIndex(({ type }, i) => type === 'H' && messages[i + 1]?.type === 'B') + 1;
    if (flushEnd > 0) {
      client.send(...encoded.slice(0, flushEnd));
      await client.until('T');
    }
    client.send(...encoded.slice(flushEnd));
    errors.push(...(await client.untilReady()).filter(({ type }) => type === 'E').map(formatWireMessage));
  }
  await client.end();
  return errors;
}

/** Returns a function that lists the statements which the role has run on this server since this call. */
function watchLog({ spec: { paths } }: ProxyFixture['primary']): () => string[] {
  const { size } = statSync(paths.logFile);
  return () =>
    readFileSync(paths.logFile)
      .toString('utf8', size)
      .match(/(?<= app@postgres LOG: {2}).*/g) ?? [];
}

it.each(readScripts(fileURLToPath(new URL('driver-messages.txt', import.meta.url))))(
  '$name: the reads run on a replica, and the primary runs nothing',
  async ({ scenario: { steps } }) => {
    // The first clients of their kind teach the router their settings and statements.
    for (let i = 0; i < 4; i++) await replay(steps);
    const [onPrimary, onReplica] = [watchLog(fixture.primary), watchLog(fixture.replicas[0]!)];
    expect(await replay(steps)).toEqual([]);

    const sent = steps.flatMap(step => (step.kind === 'say' ? step.messages : []));
    const statements = sent.flatMap(message => ('sql' in message ? message.sql.split(';') : []));
    const reads = statements.filter(sql => sql.includes('articles'));
    expect({ primary: onPrimary(), replica: onReplica() }).toEqual({
      primary: [],
      replica: expect.arrayContaining(reads.map(sql => expect.stringContaining(sql))),
    });
  },
);
