import { expect, it } from 'vitest';
import { findScriptResets, SqlClassifier } from '../../src/index.ts';
import { loadParser } from '../parser.ts';

const classifier = new SqlClassifier({ parser: await loadParser() });

function find(sql: string) {
  const steps = findScriptResets(classifier, Buffer.from(sql), 40, () => 1);
  for (let pauses = 0; ; pauses++) {
    const { done, value } = steps.next();
    if (done) return { indexes: value?.commands.map(({ index }) => index), isComplete: value?.isComplete, pauses };
  }
}

it.each([
  ["select '; reset all';; update t set a = default; RESET a; set b to default", [2, 3], true],
  ["do 'begin perform 1; end'; reset a", [1], true],
  ["do 'begin set a to default; end'; reset a", [1], false],
  ["create procedure p() as 'reset a'; call p()", [], false],
  ['reset in newer syntax; select 1', [], false],
  [`select 1; ${'reset'.padEnd(39)}a`, [1], true],
  [`select 1; ${'reset'.padEnd(40)}a`, [1], true],
  [`set/*${'-'.repeat(40)}*/a.b --\n to default; select 1`, [0], true],
  [`select 1; reset  ${'a'.repeat(34)}`, [1], true],
  [`select 1; reset  ${'a'.repeat(35)}`, [], false],
])('finds the resets of %s', (sql, indexes, isComplete) => expect(find(sql)).toMatchObject({ indexes, isComplete }));

it('pauses after each step', () => expect(find('select 1; '.repeat(40)).pauses).toBe(10));
