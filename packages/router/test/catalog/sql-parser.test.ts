import { SqlClassifier } from '@understudy/sql';
import { frontend } from '@understudy/wire';
import { expect, onTestFinished, test, vi } from 'vitest';
import { QueryTextCache } from '../../src/backend/query-text-cache.ts';
import { loadSqlParser } from '../../src/catalog/sql-parser.ts';
import { DEFAULT_ROUTER_OPTIONS } from '../../src/options.ts';
import type { ClientRequest } from '../../src/requests/client-request.ts';
import { RequestReader } from '../../src/requests/request-reader.ts';

const real = await loadSqlParser();

/** Returns a parser whose instances stay broken once they have seen the word `injected`. */
async function loadFragileParser() {
  const history = { warnings: [] as string[], loads: 0, canLoad: true };
  const parser = await loadSqlParser(
    message => history.warnings.push(message),
    async () => {
      if (!history.canLoad) throw new Error('out of memory');
      history.loads += 1;
      let isBroken = false;
      return sql => {
        isBroken ||= sql.includes('injected');
        if (isBroken) throw new Error('a trap');
        return real.parse(sql);
      };
    },
  );
  return { parser, history };
}

test.each(['selec 1', "select 'open", 'select 1 order by 1 limit 1, 2', 'select U&"\\zz"', "select E'\\xff'"])(
  'the invalid text %s does not count as a failure',
  sql => {
    expect(real.parse(sql)).toBeNull();
    expect(real.replacement).toBeNull();
  },
);

test('a failure replaces the instance of the real library', async () => {
  const parser = await loadSqlParser();
  const instantiate = vi.spyOn(Reflect.get(globalThis, 'WebAssembly') as { instantiate(): unknown }, 'instantiate');
  const parseJson = vi.spyOn(JSON, 'parse').mockImplementationOnce(() => {
    throw new Error('injected');
  });
  onTestFinished(() => void vi.restoreAllMocks());
  expect(() => parser.parse('select 1')).toThrow('injected');
  parseJson.mockRestore();
  await parser.replacement;
  expect(instantiate).toHaveBeenCalledOnce();
  expect(parser.parse('select 1')?.stmts).toHaveLength(1);
});

test('a failure is reported, and a text that keeps failing is no longer parsed', async () => {
  const { parser, history } = await loadFragileParser();
  for (let i = 0; i < 5; i++) {
    expect(() => parser.parse('select injected')).toThrow();
    await parser.replacement;
    expect(parser.parse('select 1')).not.toBeNull();
  }
  expect(history).toMatchObject({ loads: 3, warnings: [expect.stringContaining('a trap')] });
});

test('a failed load is retried, and nothing waits for the retry', async () => {
  const { parser, history } = await loadFragileParser();
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  history.canLoad = false;
  expect(() => parser.parse('select injected')).toThrow();
  await parser.replacement;
  expect(parser.replacement).toBeNull();
  history.canLoad = true;
  await vi.runOnlyPendingTimersAsync();
  expect(parser.parse('select 1')).not.toBeNull();
});

test.each([
  ['Query', [frontend.encodeQuery('set app.tenant = 7')]],
  ['Parse', [frontend.encodeParse('', 'set app.tenant = 7'), frontend.SYNC]],
])("another client's %s waits for the new parser", async (_, messages) => {
  const { parser } = await loadFragileParser();
  const classifier = new SqlClassifier({ parser });
  const requests: ClientRequest[] = [];
  const reader: RequestReader = new RequestReader(
    {
      onRequest: request => requests.push(request),
      resume: () => reader.canResume && reader.resume(),
      onCopy: () => undefined,
      onTerminate: () => undefined,
      getOutcome: () => 'done',
      mayParameterTypeAddEffects: () => false,
      areEarlierRequestsDone: () => true,
      leavesReplica: () => false,
      getStanding: () => 'other',
      usesUtf8: () => true,
      countStartupResets: () => 0,
      canScanSql: () => true,
      nowMs: () => 0,
    },
    classifier,
    new QueryTextCache(classifier, () => 1),
    DEFAULT_ROUTER_OPTIONS,
  );
  classifier.classifyText('select injected');
  for (const message of messages) reader.onFrame(message[0]!, message, 0, message.length);
  expect([requests.length, reader.canResume]).toEqual([0, false]);
  await parser.replacement;
  expect(requests[0]?.texts[0]?.parsed.effects).toMatchObject([{ kind: 'set', name: 'app.tenant' }]);
});
