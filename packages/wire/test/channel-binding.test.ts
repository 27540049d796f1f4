import { execFileSync } from 'node:child_process';
import { createHash, X509Certificate } from 'node:crypto';
import { expect, it } from 'vitest';
import { has } from '../../../test/support/requirements.ts';
import { computeChannelBindingData } from '../src/index.ts';

it.runIf(has('openssl')).each([
  ['rsa:1024 -sha1', 'sha256'],
  ['rsa:1024 -sha256', 'sha256'],
  ['rsa:1024 -sha384', 'sha384'],
  ['rsa:1024 -sha256 -sigopt rsa_padding_mode:pss', 'sha256'],
  ['rsa:1024 -sha384 -sigopt rsa_padding_mode:pss', 'sha384'],
  ['ec -pkeyopt ec_paramgen_curve:P-256 -sha256', 'sha256'],
  ['ec -pkeyopt ec_paramgen_curve:P-256 -sha512', 'sha512'],
  ['ed25519', null],
])('the channel binding of a certificate with %s uses %s', (key, hash) => {
  const args = `req -x509 -subj /CN=db -nodes -keyout - -newkey ${key}`.split(' ');
  const certificate = new X509Certificate(execFileSync('openssl', args, { stdio: 'pipe' })).raw;
  expect(computeChannelBindingData(certificate)).toEqual(hash && createHash(hash).update(certificate).digest());
});
