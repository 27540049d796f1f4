import { expect, test } from 'vitest';
import { withAccessBlock } from '../../src/config/member-hba.ts';

test.each([
  ['hostssl all +banned all reject\nhostssl all alice all cert', '+"banned"'],
  ['hostssl all bob all reject\nhostssl all +certs all cert', '"bob"'],
  ['hostssl all +humans all scram-sha-256\nhostssl all +certs all cert', '+"humans"'],
])('G16: no trust line precedes a rule that hides the cert rule: %j', (text, role) => {
  const lines = withAccessBlock('', { version: 1, text }, true).split('\n');
  const first = lines.find(line => line.startsWith('hostssl'));
  expect(first).toContain(role);
  expect(first).not.toContain('trust');
});
