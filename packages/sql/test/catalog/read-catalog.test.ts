import { expect, it } from 'vitest';
import { planOidSpans } from '../../src/catalog/catalog-fingerprint.ts';
import { ACCESS_QUERY } from '../../src/catalog/role-access.ts';
import { CatalogIndex, readCatalogChanges } from '../../src/index.ts';
import { ACCESS } from './sample-catalog.ts';

const NO_ROWS = { types: [], dependencies: [], builtinCalls: [] };
const RESULTS = {
  fingerprint: [-2, -1, 15].map(part => [part, 1, '1']),
  access: ACCESS,
  global: { ...NO_ROWS, operators: [], implicitCasts: [], rewrittenWrites: [] },
  objects: { ...NO_ROWS, relations: [], functions: [[16384, 2, 'f', 'source', '1', false, 'sql', false, null, null]] },
  sources: [[16384, 'select 1', null]],
};

function read(change: Partial<Record<keyof typeof RESULTS, unknown>>) {
  const results = { ...RESULTS, ...change };
  const answer = (sql: string): unknown => {
    if (sql.endsWith('EXECUTE catalog_fingerprint')) return results.fingerprint;
    if (sql === ACCESS_QUERY) return results.access;
    if (sql.includes("'operators'")) return results.global;
    if (sql.includes('EXECUTE catalog_objects')) return results.objects;
    return sql.includes('proconfig') ? results.sources : undefined;
  };
  const reader = readCatalogChanges(new CatalogIndex());
  let step = reader.next();
  while (!step.done) step = reader.next(JSON.stringify(answer(step.value)) ?? null);
  return step.value;
}

it('reads a complete catalog', () => {
  expect(read({})?.analyses.get(16384)).toMatchObject({ primaryReason: null });
});

it.each(Object.keys(RESULTS))('fails if the result with the %s is missing', name => {
  expect(() => read({ [name]: undefined })).toThrow('no result');
});

it.each(['fingerprint', 'sources'])('fails if the result with the %s is empty', name => {
  expect(() => read({ [name]: [] })).toThrow(/incomplete|missing/);
});

it.each([
  ['the built-in range from the first OID', { 15: 1, 16: 1 }, [15], [[1, 16383]]],
  ['neighbors together, across a gap', { 16: 1, 20: 1 }, [16, 20], [[16384, 21503]]],
  [
    'no unchanged range',
    { 16: 1, 17: 1, 18: 1 },
    [16, 18],
    [
      [16384, 17407],
      [18432, 19455],
    ],
  ],
  [
    'full ranges one by one',
    { 16: 1500, 17: 1500 },
    [16, 17],
    [
      [16384, 17407],
      [17408, 18431],
    ],
  ],
  ['no range that is gone', { 16: 1 }, [17], []],
  ['the last OID', { 4194303: 1 }, [4194303], [[4294966272, 4294967295]]],
])('plans to read %s', (_, rowCounts, changed, expected) => {
  const fingerprint = new Map(
    Object.entries(rowCounts).map(([range, rowCount]) => [Number(range), { rowCount, hash: '' }]),
  );
  expect(planOidSpans(fingerprint, new Set(changed)).map(({ first, last }) => [first, last])).toEqual(expected);
});
