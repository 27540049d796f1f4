import { createRequire } from 'node:module';
import { SqlClassifier } from '@understudy/sql';
import { expect, onTestFinished, test, vi } from 'vitest';
import { loadSqlParser } from '../../src/catalog/sql-parser.ts';

async function loadParser() {
  const warnings: string[] = [];
  return { parser: await loadSqlParser(message => warnings.push(message)), warnings };
}

test.each(['selec 1', "select 'open", 'select 1 order by 1 limit 1, 2', 'select U&"\\zz"', "select E'\\xff'"])(
  'the invalid text %s does not count as a failure',
  async sql => {
    const { parser, warnings } = await loadParser();
    expect(parser.parse(sql)).toBeNull();
    expect(warnings).toEqual([]);
  },
);

test('a failure is reported, and a text that keeps failing is no longer parsed', async () => {
  const { parser, warnings } = await loadParser();
  const library = createRequire(import.meta.url)('libpg-query') as { parseSync(sql: string): unknown };
  const { parseSync } = library;
  const spy = vi.spyOn(library, 'parseSync').mockImplementation(sql => {
    if (sql.includes('injected')) throw new Error('a trap');
    return parseSync(sql);
  });
  onTestFinished(() => spy.mockRestore());
  for (let i = 0; i < 5; i++) {
    expect(() => parser.parse('select injected')).toThrow();
    const { parsed } = new SqlClassifier({ parser }).classifyText('set app.tenant = 7');
    expect(parsed.effects).toMatchObject([{ kind: 'set', name: 'app.tenant' }]);
  }
  expect(spy.mock.calls.filter(([sql]) => sql.includes('injected'))).toHaveLength(2);
  expect(warnings).toEqual([expect.stringContaining('a trap')]);
});
