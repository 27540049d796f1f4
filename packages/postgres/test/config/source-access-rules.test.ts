import { expect, test } from 'vitest';
import { extractAccessRules } from '../../src/config/extract-access-rules.ts';
import { withManagedBlock } from '../../src/config/managed-block.ts';
import { withAccessBlock } from '../../src/config/member-hba.ts';
import { renderHba } from '../../src/config/settings-files.ts';

const RULES = 'host all intern all reject\nhost all all 10.0.0.0/8 scram-sha-256\n';
const problem = (text: string) => ({ accessProblem: expect.stringContaining(text) });
const managed = withAccessBlock(renderHba('password'), { version: 1, text: RULES }, false);

test.each([
  ['a cluster without rules', renderHba('certificate'), { accessRules: null }],
  ['a cluster with rules', managed, { accessRules: RULES }],
  ['an older version', managed.replace(/^# For standby.*/m, ''), problem('older')],
  ['an edited member', withManagedBlock(RULES, 'its own roles', []), problem('by hand')],
  ['a plain server', `# a \\\nb\nlocal all all peer\n\n${RULES}`, { accessRules: `local all all peer\n${RULES}` }],
  [
    'a server with a map',
    'hostssl all all all cert map=m',
    { accessRules: 'hostssl all all all cert map=m\nmap m a b\n' },
  ],
  ['a password in a comment', 'host all all all md5 # ldapbindpasswd=x', { accessRules: 'host all all all md5 ' }],
  ['a server with PAM', `# a\n${RULES}host all all all pam\n`, problem('line 4')],
])('the access rules of %s', (_, hba, expected) => {
  expect(extractAccessRules(hba, 'm a b\nother c d')).toEqual(expected);
});
