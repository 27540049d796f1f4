import { expect, test } from 'vitest';
import {
  decideAfterLostWrite,
  decideOnReportedFailure,
  type NextRequestFacts,
  type ReportedFailureFacts,
} from '../../src/continuity/index.ts';

const LOST_READ: ReportedFailureFacts = {
  lostWrite: 'none',
  standsForLostConnection: true,
  isOutcomeUnknown: false,
  hadWritten: false,
  isWrite: false,
  isCopy: false,
  isInTransaction: false,
  client: 'other',
};

test.each<[string, Partial<ReportedFailureFacts>, string]>([
  ['a read', {}, 'none'],
  ["psql's read", { client: 'psql' }, 'none'],
  ['a read after a lost write', { lostWrite: 'unacknowledged' }, 'unacknowledged'],
  ['a write in autocommit', { isWrite: true }, 'unacknowledged'],
  ['a commit', { hadWritten: true }, 'unacknowledged'],
  ['an unknown outcome', { isOutcomeUnknown: true }, 'unacknowledged'],
  ['a write in a transaction', { isWrite: true, isInTransaction: true }, 'in-transaction'],
  ['a write with an ordinary error', { isWrite: true, standsForLostConnection: false, client: 'psql' }, 'none'],
  ["psql's write", { isWrite: true, client: 'psql' }, 'close'],
  ["psql's export", { isCopy: true, client: 'psql' }, 'close'],
  ["another client's export", { isCopy: true }, 'none'],
  ["DBD::Pg's transaction", { hadWritten: true, isInTransaction: true, client: 'dbd-pg' }, 'close'],
  ["DBD::Pg's write in autocommit", { isWrite: true, client: 'dbd-pg' }, 'unacknowledged'],
])('G9: the failure of %s', (_, facts, expected) => {
  expect(decideOnReportedFailure({ ...LOST_READ, ...facts })).toBe(expected);
});

test.each<[string, Partial<NextRequestFacts>, string]>([
  ['ROLLBACK', { commands: ['rollback'] }, 'acknowledges'],
  ['BEGIN and a statement', { commands: ['begin', 'other'] }, 'acknowledges'],
  ['DEALLOCATE and BEGIN', { commands: ['deallocate', 'begin'] }, 'acknowledges'],
  ["a pool's reset", { commands: ['other'], isPoolReset: true }, 'acknowledges'],
  ['an empty query', {}, 'neutral'],
  ['DEALLOCATE', { commands: ['deallocate'] }, 'neutral'],
  ['the Parse of BEGIN', { mentionedCommands: ['begin'] }, 'neutral'],
  ['the Parse of a statement', { mentionedCommands: ['other'] }, 'close'],
  ['a statement and BEGIN', { commands: ['other', 'begin'] }, 'close'],
  ['an unknown text', { runsUnknownSql: true, isPoolReset: true }, 'close'],
])('G9: after a lost write, %s', (_, { commands = [], ...facts }, expected) => {
  const plain = { commands, mentionedCommands: commands, runsUnknownSql: false, isPoolReset: false };
  expect(decideAfterLostWrite({ ...plain, ...facts })).toBe(expected);
});
