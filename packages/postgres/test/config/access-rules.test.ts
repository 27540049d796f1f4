import { findAccessRule, type LoginAttempt } from '@understudy/core/cluster';
import { isInNetwork } from '@understudy/os';
import { describe, expect, it } from 'vitest';
import { hasIgnoredEdits, withAccessBlock } from '../../src/config/member-hba.ts';
import { parseAccessRules } from '../../src/config/parse-access-rules.ts';

describe('access rules', () => {
  it.each<[string, Partial<LoginAttempt>, boolean]>([
    ['host all all all', {}, true],
    ['hostssl all all all', {}, false],
    ['hostnossl all all all', { isEncrypted: true }, false],
    ['host blog, shop "a b",app 10.1.0.0/16', {}, true],
    ['host all all 10.1.0.0 255.255.254.0', {}, false],
    ['host all all 10.1.0.0 255.255.252.0', {}, true],
    ['host all all ::/0', {}, false],
    ['host "all" all all', {}, false],
    ['host sameuser all all', {}, false],
    ['host sameuser all all', { database: 'app' }, true],
    ['host samerole all all', { database: 'staff' }, true],
    ['host all +staff all', {}, true],
    ['host all "+staff" all', {}, false],
    ['host all all all', { isPhysicalReplication: true }, false],
    ['host replication all all', { isPhysicalReplication: true }, true],
    ['host replication all all', { database: 'replication' }, false],
  ])('%s with %j matches: %s', (rule, change, matches) => {
    const login = { user: 'app', database: 'shop', isPhysicalReplication: false, isEncrypted: false };
    const isFrom = (network: string): boolean => isInNetwork('10.1.2.3', network);
    const rules = parseAccessRules(`# first\n${rule} md5 # "why\n`);
    expect(findAccessRule(rules, { ...login, isFrom, groups: ['app', 'staff'], ...change }) !== null).toBe(matches);
  });

  it.each([
    ['host all all all peer', 'only local rules'],
    ['host all all all ident', 'ident is not supported'],
    ['host all all all', 'needs a type'],
    ['host all all all cert', 'only hostssl'],
    ['hostssl all all all cert map=x', 'map x has no line'],
    ['host all /^a all md5', 'regular expression'],
    ['host @dbs all all md5', 'names a file'],
    ['host all "a all md5', 'not closed'],
    ['host all all example.com md5', 'neither'],
    ['host all all 10.0.0.0/33 md5', 'neither'],
    ['host all app,understudy_router all reject', 'lock out Understudy'],
  ])('refuse %s', (rule, reason) => {
    expect(() => parseAccessRules(`\n${rule}`)).toThrow(new RegExp(`line 2: .*${reason}`));
  });

  it("leave a member's other lines as they were, and notice edits until the next version", () => {
    const write = (hba: string, version: number, text: string | null = 'host all all all md5'): string =>
      withAccessBlock(hba, { version, text }, false);
    const original = 'local all all peer\n';
    const edited = write(`host all x all reject\n${write(original, 1)}`, 1);
    expect([write(original, 1), edited, write(edited, 2)].map(hasIgnoredEdits)).toEqual([false, true, false]);
    expect(write(write(original, 1), 2, null)).toBe(original);
  });
});
