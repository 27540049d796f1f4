import { expect, test } from 'vitest';
import { findEtcdExposure, isLocalPeer, isPlainRemoteUrl } from '../../src/routing/plain-connections.ts';

test.each([
  ['http://10.0.0.1:8008', true],
  ['HTTP://db.example', true],
  ['http://127.0.0.1.example', true],
  ['http://localhost@db.example', true],
  ['https://10.0.0.1:8008', false],
  ['http://localhost:8008', false],
  ['http://[::1]:8008', false],
  ['http://0.0.0.0:8008', false],
])('%s may cross a network without TLS: %s', (url, expected) => {
  expect(isPlainRemoteUrl(new URL(url))).toBe(expected);
});

test.each([
  ['127.0.0.1', '127.0.1.1', true],
  ['::ffff:127.0.0.1', '::ffff:127.0.1.1', true],
  ['10.0.0.1', '10.0.0.1', true],
  ['172.17.0.1', '172.17.0.2', false],
  [undefined, undefined, false],
])('a peer at %s that connects to %s is local: %s', (remoteAddress, localAddress, expected) => {
  expect(isLocalPeer({ remoteAddress, localAddress })).toBe(expected);
});

test.each([
  [['http://127.0.0.1:2379'], false, null],
  [['https://a:2379'], true, null],
  [['https://a:2379', 'http://b:2379'], true, 'http://b:2379 has no TLS'],
  [
    ['https://localhost:2379', 'https://b:2379'],
    false,
    'https://b:2379 is used without a password or a client certificate',
  ],
])('etcd at %j, with a login: %s', (endpoints, hasLogin, expected) => {
  expect(findEtcdExposure({ endpoints: endpoints.map(url => new URL(url)), hasLogin })).toBe(expected);
});
