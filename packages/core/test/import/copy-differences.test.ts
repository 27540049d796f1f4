import { expect, test } from 'vitest';
import { compareCopy } from '../../src/import/copy-differences.ts';

const facts = (objects: Record<string, string[]>) => new Map(Object.entries(objects));

test('G16: every object that differs in a copy is named, with those that differ alike', () => {
  const table = ['exists', 'owner app', 'SELECT for staff'];
  const changed = ['exists', 'owner root', 'SELECT for staff'];
  expect(
    compareCopy(
      facts({ same: table, b: table, a: table, gone: table, builtIn: ['EXECUTE for app'] }),
      facts({ same: table.toReversed(), b: changed, a: changed, added: table }),
    ),
  ).toEqual([
    { change: 'lost owner app; gained owner root', objects: ['a', 'b'] },
    { change: 'new', objects: ['added'] },
    { change: 'lost EXECUTE for app', objects: ['builtIn'] },
    { change: 'missing', objects: ['gone'] },
  ]);
});
