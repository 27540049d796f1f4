import { expect, test } from 'vitest';
import { withAccessBlock } from '../../src/config/member-hba.ts';

test.each([
  ['hostssl all +banned all reject\nhostssl all alice all cert', '+"banned"'],
  ['hostssl all bob all reject\nhostssl all +certs all cert', '"bob"'],
  ['host all +ops 10.1.0.0/16 reject\nhost all bob all reject\nhostssl all +ops all cert', '"bob"'],
  ['host all +b 10.0.0.0/8 reject\nhostssl all bob all reject\nhostssl all +a all cert', '"bob"'],
  ['host all bob 10.1.0.0/16 scram-sha-256\nhostssl all +a all reject\nhostssl all +b all cert', '+"a"'],
  ['hostssl all +humans all scram-sha-256\nhostssl all +certs all cert', '+"humans"'],
])('G16: no trust line precedes a rule that hides the cert rule: %j', (text, role) => {
  const lines = withAccessBlock('', { version: 1, text }, true).split('\n');
  const firstTrust = lines.findIndex(line => line.includes(' trust '));
  expect(lines.slice(0, firstTrust)).toContainEqual(expect.stringContaining(`hostssl  all  ${role}  all`));
});
