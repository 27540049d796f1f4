// Transactions that use large objects through the protocol's function calls, as Hibernate's @Lob does on pgJDBC.

import { FrontendMessageType, frontend, MessageWriter } from '@understudy/wire';
import { expect, onTestFinished, test } from 'vitest';
import { waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient } from '../../../../../test/support/proxy-fixture.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { readFunctionCallResponse } from '../../../../../test/support/wire-messages.ts';
import {
  fixture,
  killPrimaryAndFailOver,
  n2,
  useFailoverFixture,
  waitForCatalog,
} from '../support/failover-fixture.ts';

useFailoverFixture();

const [LO_OPEN, LO_CLOSE, LO_READ, LO_WRITE] = [952, 953, 954, 955];
/** INV_READ and INV_WRITE in libpq-fs.h. */
const [READ, READ_WRITE] = [0x40000, 0x60000];
const OBJECT = 100_000;

/** Encodes a call with arguments and result as text. */
function encodeCall(functionOid: number, ...args: readonly (number | string)[]): Buffer {
  const writer = new MessageWriter().int32(functionOid).int16(0).int16(args.length);
  for (const bytes of args.map(arg => Buffer.from(String(arg)))) writer.int32(bytes.length).raw(bytes);
  return writer.int16(0).frame(FrontendMessageType.functionCall);
}

/** Opens the object in a transaction, as descriptor 0. Returns a function that sends a request and gives its result. */
async function openObject(mode: number): Promise<(request: Buffer) => Promise<string | undefined>> {
  await sql(fixture.primary, `SELECT lo_from_bytea(${OBJECT}, 'abcd')`);
  await waitForReplicaCatchUp(fixture);
  await waitForCatalog(await connectClient(fixture));
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  onTestFinished(() => c.end());
  const send = async (request: Buffer): Promise<string | undefined> => {
    c.send(request);
    const message = (await c.untilReady())[0]!;
    return message.type === 'V' ? readFunctionCallResponse(message.frame)?.toString() : formatWireMessage(message);
  };
  await send(frontend.encodeQuery('begin'));
  expect(await send(encodeCall(LO_OPEN, OBJECT, mode))).toBe('0');
  return send;
}

test('G9: a transaction goes on reading a large object after a failover', async () => {
  const send = await openObject(READ);
  expect(await send(encodeCall(LO_READ, 0, 2))).toBe('\\x6162');
  await killPrimaryAndFailOver();
  expect(await send(encodeCall(LO_READ, 0, 2))).toBe('\\x6364');
  expect(await send(encodeCall(LO_CLOSE, 0))).toBe('0');
  expect(await send(frontend.encodeQuery('commit'))).toContain('COMMIT');
});

test('G9: a write to a large object takes effect once if a failover interrupts its transaction', async () => {
  const send = await openObject(READ_WRITE);
  await send(encodeCall(LO_WRITE, 0, 'x'));
  await killPrimaryAndFailOver();
  await send(encodeCall(LO_WRITE, 0, 'y'));
  expect(await send(frontend.encodeQuery('commit'))).toContain('COMMIT');
  expect(await sql(n2, `SELECT encode(lo_get(${OBJECT}), 'escape') AS text`)).toEqual([{ text: 'xycd' }]);
});

test('G9: a transaction gets 40001 if what it read of a large object has changed before the replay', async () => {
  const send = await openObject(READ);
  await send(encodeCall(LO_READ, 0, 2));
  await sql(fixture.primary, `SELECT lo_put(${OBJECT}, 0, 'ABCD')`);
  await waitForReplicaCatchUp(fixture);
  await killPrimaryAndFailOver();
  expect(await send(encodeCall(LO_READ, 0, 2))).toContain('40001');
});
