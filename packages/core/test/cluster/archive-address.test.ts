import { expect, it } from 'vitest';
import { parseArchiveAddress, redactArchiveAddress, removeArchiveLogin } from '../../src/cluster/archive-address.ts';

it.each(['backups', '/mnt/backups', './a:b', '/srv/gs:/bucket', '../100%', 'me@home'])('%s is a directory', text => {
  expect(parseArchiveAddress(text)).toEqual({ kind: 'directory' });
});

it.each([
  ['s3://b', { bucket: 'b', prefix: '', endpoint: null, region: null, pathStyle: false, encryption: { kind: 'none' } }],
  ['s3://Old_Name.1//a%20b+c/me@d:e/?\n', { bucket: 'Old_Name.1', prefix: 'a b+c/me@d:e/' }],
  ['s3://b?endpoint=http://[::1]:9000&path-style=true&', { endpoint: 'http://[::1]:9000', pathStyle: true }],
  ['s3://b?endpoint=https%3A%2F%2Fhost%2Fs3&region=auto', { endpoint: 'https://host/s3', region: 'auto' }],
  ['s3://b?path-style=false&sse=AES256', { pathStyle: false, encryption: { algorithm: 'AES256', kmsKey: null } }],
  ['s3://b?sse=aws:kms', { encryption: { algorithm: 'aws:kms', kmsKey: null } }],
  ['s3://b?kms-key=alias/a', { encryption: { algorithm: 'aws:kms', kmsKey: 'alias/a' } }],
  ['s3://b?key-file=/a=b@c', { encryption: { kind: 'customer-key', file: '/a=b@c' } }],
])('%j is a bucket', (text, expected) => {
  expect(parseArchiveAddress(text)).toMatchObject({ kind: 's3', ...expected });
  expect([redactArchiveAddress(text), removeArchiveLogin(text)]).toEqual([text, text]);
});

it.each([
  ['gs://b/p', 'endpoint=https://storage.googleapis.com'],
  ['https://me:hunter2@host/b', 's3://bucket/prefix?endpoint=https://host'],
  ['az://b', "a directory's path"],
  ['me@nas:/backups', "a directory's path"],
  ['postgresql://me:hunter2@host', "a directory's path"],
  [' s3://b', 's3://bucket/prefix'],
  ['S3://b', 'lower case'],
  ['s3:/b', 'two slashes'],
  ['s3:b', 'two slashes'],
  ['file:///mnt', 'path alone'],
  ['s3://', 'name of a bucket'],
  ['s3:///b', 'name of a bucket'],
  ['s3://host:9000/b', 'endpoint=https://host'],
  ['s3://me:hunter2@b/p', 'AWS_SECRET_ACCESS_KEY'],
  ['s3://me:1/hunter2?#%@b/p', 'AWS_SECRET_ACCESS_KEY'],
  ['s3://hunter2@b', 'AWS_SECRET_ACCESS_KEY'],
  ['s3://b?endpoint=https://me:hunter2@host', 'AWS_SECRET_ACCESS_KEY'],
  ['s3://b?endpoint=https://me:1/hunter2%40host', 'AWS_SECRET_ACCESS_KEY'],
  ['s3://b?secretAccessKey=hunter2', 'AWS_SECRET_ACCESS_KEY'],
  ['s3://b?hunter2', 'unknown option: the options are endpoint'],
  ['s3://b?key=hunter2', 'unknown option key'],
  ['s3://b?endpoint=minio:9000', 'endpoint=https://'],
  ['s3://b?endpoint=https://host?region=a', 'invalid endpoint'],
  ['s3://b?endpoint=', 'invalid endpoint'],
  ['s3://b?region=', 'invalid region'],
  ['s3://b?path-style=yes', 'true or false'],
  ['s3://b?path-style', 'true or false'],
  ['s3://b?region=a&region=b', 'region twice'],
  ['s3://b?sse=rot13', 'AES256 or aws:kms'],
  ['s3://b?sse=AES256&kms-key=a', 'sse=aws:kms'],
  ['s3://b?key-file=a&kms-key=a', 'only one'],
  ['s3://b?key-file=a&sse=AES256', 'only one'],
  ['s3://b/100%', '%25'],
  ['s3://b?key-file=%zz', '%25'],
  ['s3://b/a#b', '%23'],
  ['s3://b/a/../c', 'without them'],
  ['s3://b/p&region=a', 'needs a ?'],
])('%s is refused with the advice %s', (text, advice) => {
  const address = parseArchiveAddress(text);
  expect(address).toEqual({ kind: 'invalid', reason: expect.stringContaining(advice) });
  expect(JSON.stringify([address, redactArchiveAddress(text)])).not.toContain('hunter2');
});

it.each([
  ['s3://me:hunter2@b/p@q?endpoint=https://me:hunter2@host', 's3://b/p@q?endpoint=https://host'],
  ['s3://b?endpoint=https://host/a@other', 's3://b?endpoint=https://host/a@other'],
  ['s3://b?endpoint=https://host%2Fa@other', 's3://b?endpoint=https://host%2Fa@other'],
])('the stored address %s is read as %s', (text, expected) => {
  expect(removeArchiveLogin(text)).toBe(expected);
});
