import { expect, test } from 'vitest';
import { analyzeFunctionSource } from '../../src/catalog/function-source.ts';

const nest = (levels: number): string =>
  levels === 0 ? 'select f()' : `select 1; execute $l${levels}$ ${nest(levels - 1)} $l${levels}$`;

test.each([
  ['deeply nested EXECUTEs', nest(60)],
  ['nested calls of set_config', 'set_config('.repeat(5000)],
  ['EXECUTEs without semicolons', "execute 'select 1' ".repeat(3000)],
])('the analysis of %s is abandoned, and assumes the worst', (_, source) => {
  expect(analyzeFunctionSource(source, 'plpgsql')).toMatchObject({
    sideEffects: 'unknown',
    mayCallAnyFunction: true,
    mayRunDdl: true,
    changesParseContext: false,
  });
});

test.each([
  ['two levels of EXECUTE', nest(2), 'nothing'],
  ['thousands of EXECUTEs of a variable', 'execute q;'.repeat(5000), 'state'],
  ['thousands of EXECUTEs of a query', "execute 'select a,b,c from t';".repeat(5000), 'nothing'],
  ['the shortest words', 'a '.repeat(5000), 'nothing'],
  ['one letter', 'a', 'nothing'],
  ['a long operator', `a ${'+-'.repeat(500_000)}< b`, 'nothing'],
])('a source with %s is analyzed in full', (_, source, level) => {
  expect(analyzeFunctionSource(source, 'plpgsql').sideEffects).toBe(level);
});
