import { expect, test } from 'vitest';
import {
  type ClusterAccess,
  type DeclaredAccess,
  decideConfiguredAccess,
  decideStartAccess,
  recordAppliedAccess,
} from '../../src/cluster/index.ts';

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

/** Each step is the digest of a start's rules, or of those of `understudy apply`. */
test.each<[string, (string | false | { readonly apply: string })[], boolean]>([
  ['applies new rules', ['a', 'b'], true],
  ['does not repeat its rules', ['a', 'a'], false],
  ['does not repeat those of `apply`', ['a', { apply: 'b' }, 'b'], false],
  ['does not undo `apply` with its old rules', ['a', { apply: 'b' }, 'a'], false],
  ['does not return to rules that were replaced since', ['a', { apply: 'b' }, { apply: 'c' }, 'b'], false],
  ['returns to earlier rules', ['a', 'b', 'a'], true],
  ['applies rules again that were taken back', ['a', false, 'a'], true],
])('G16: a start %s', (_, steps, expected) => {
  let last: { applies: boolean; record: DeclaredAccess | undefined } = { applies: false, record: undefined };
  for (const step of steps)
    last =
      typeof step === 'object'
        ? { applies: true, record: recordAppliedAccess(last.record, step.apply) }
        : decideStartAccess(last.record, 'n1', step);
  expect(last.applies).toBe(expected);
});
