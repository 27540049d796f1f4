import { expect, test } from 'vitest';
import { type ClusterAccess, decideConfiguredAccess } from '../../src/cluster/index.ts';

/** A step is the `accessRules` of a starting member, or the rules that an operator sets. */
test.each<[string, (string | false | null | { readonly set: string })[], string | null]>([
  ['the first rules are taken back', ['a', false], null],
  ['several revisions are taken back at once', ['a', '', 'b', 'b', false, false], null],
  ["an operator's earlier rules return", [{ set: 'own' }, 'a', 'b', false], 'own'],
  ["an operator's rules outlast a restart", [{ set: 'own' }, false], 'own'],
  ["an operator's later rules stay", ['a', { set: 'own' }, false], 'own'],
  ['a member without the setting changes nothing', ['a', null], 'a'],
])('G16: %s', (_, steps, expected) => {
  let access: ClusterAccess | undefined;
  for (const step of steps) {
    const change = step && typeof step === 'object' ? { text: step.set } : decideConfiguredAccess(access, step);
    if (change !== null) access = { version: 1, ...change };
  }
  expect(access?.text).toBe(expected);
});
