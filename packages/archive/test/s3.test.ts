// The answers in which object stores differ, and the settings with which AWS's tools reach them.

import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest';
import { toProxyEnv } from '../src/storage/aws-environment.ts';
import { listNames } from '../src/storage/storage.ts';
import { BUCKET_ENV, type BucketResponse, type Dialect, errorResponse, ImitatedBucket } from './imitated-bucket.ts';
import { openRawStorage } from './storage-contract.ts';

const CONTENT = Buffer.from('content');

function stubEnv(env: Readonly<Record<string, string | undefined>>): void {
  for (const [name, value] of Object.entries(env)) vi.stubEnv(name, value);
}

beforeEach(() => {
  for (const name of Object.keys(process.env)) if (/^AWS_|_proxy$/i.test(name)) vi.stubEnv(name, undefined);
  stubEnv(BUCKET_ENV);
});
afterEach(() => void vi.unstubAllEnvs());

async function start(dialect: Dialect = 'amazon', options = '') {
  const bucket = await ImitatedBucket.start(dialect);
  onTestFinished(() => bucket.close());
  const listStatuses = () => bucket.requests.map(({ status }) => status);
  /** Gives the next requests these answers. */
  const answerNext = (...responses: BucketResponse[]): void => {
    bucket.intercept = () => responses.shift();
  };
  return { bucket, storage: openRawStorage(`${bucket.address()}${options}`), listStatuses, answerNext };
}

function writeTempFile(content: string): string {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-aws-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  writeFileSync(join(directory, 'file'), content);
  return join(directory, 'file');
}

describe('cold storage', () => {
  it('is reported after one request', async () => {
    const { bucket, storage, listStatuses } = await start();
    bucket.put('a', CONTENT);
    bucket.freeze('a');
    await expect(storage.read('a')).rejects.toMatchObject({ code: 'archive-cold' });
    await expect(storage.readStart('a', 1)).rejects.toMatchObject({ code: 'archive-cold' });
    expect(listStatuses()).toEqual([403, 403]);
  });

  it('is marked in a listing until the object has been restored', async () => {
    const { bucket, storage } = await start();
    bucket.pageSize = 2;
    const classes = { a: 'GLACIER_IR', b: 'ARCHIVE', c: 'GLACIER', d: 'DEEP_ARCHIVE', e: 'GLACIER', f: 'GLACIER' };
    for (const [key, storageClass] of Object.entries(classes)) {
      bucket.put(key, CONTENT);
      bucket.freeze(key, storageClass);
    }
    bucket.thaw('e', 'running');
    bucket.thaw('f');
    const objects = await storage.list('');
    expect(objects.map(({ name, isCold }) => (isCold ? name.toUpperCase() : name)).join('')).toBe('abCDEf');
    expect(await storage.read('f')).toEqual(CONTENT);
  });

  it('is marked by a store that refuses to list restores', async () => {
    const { bucket, storage, listStatuses } = await start('backblaze');
    bucket.put('a', CONTENT);
    await storage.list('');
    expect(listStatuses()).toEqual([200]);
    bucket.freeze('a');
    expect(await storage.list('')).toEqual([{ name: 'a', isCold: true }]);
  });
});

describe('a deletion', () => {
  it.each([
    [403, 'AccessDenied', 'Access Denied'],
    [403, 'RetentionPolicyNotMet', 'too young'],
    [403, 'ObjectUnderActiveHold', 'held'],
    [409, 'ObjectLockedByBucketPolicy', 'no'],
    [400, 'InvalidRequest', 'Object is WORM protected'],
  ])('that gets %i %s is refused after one request', async (status, code, message) => {
    const { storage, listStatuses, answerNext } = await start();
    answerNext(errorResponse(status, code, message));
    await expect(storage.remove('a')).rejects.toMatchObject({ code: 'archive-denied' });
    expect(listStatuses()).toEqual([status]);
  });

  it('fails if the bucket is missing', async () => {
    const { storage, answerNext } = await start();
    answerNext(errorResponse(404, 'NoSuchBucket'));
    await expect(storage.remove('a')).rejects.toMatchObject({ code: 'archive-unreachable' });
  });
});

describe('credentials', () => {
  it.each([
    [503, 'SlowDown', 'first'],
    [500, 'InternalError', 'first'],
    [400, 'ExpiredToken', 'second'],
    [403, 'InvalidAccessKeyId', 'second'],
    [403, 'AccessDenied', 'second'],
  ])('after %i %s are the %s ones', async (status, code, expected) => {
    const { bucket, storage, answerNext } = await start();
    stubEnv({ AWS_ACCESS_KEY_ID: 'first' });
    await storage.list('');
    stubEnv({ AWS_ACCESS_KEY_ID: 'second' });
    answerNext(errorResponse(status, code));
    const removal = storage.remove('a');
    await (code === 'AccessDenied' ? expect(removal).rejects.toThrow(code) : removal);
    await storage.list('');
    expect(bucket.requests.at(-1)!.headers.authorization).toContain(`Credential=${expected}/`);
  });
});

it('a store without conditional uploads is asked for one only once', async () => {
  const { bucket, storage } = await start('backblaze');
  for (const name of ['a', 'b']) expect(await storage.create(name, CONTENT)).toBe(true);
  expect(bucket.requests.filter(({ method }) => method === 'PUT').map(({ status }) => status)).toEqual([501, 200, 200]);
});

it('kms-key alone encrypts with that key', async () => {
  const { bucket, storage } = await start('amazon', '&kms-key=alias/backups');
  await storage.replace('a', CONTENT);
  expect(bucket.requests[0]!.headers).toMatchObject({
    'x-amz-server-side-encryption': 'aws:kms',
    'x-amz-server-side-encryption-aws-kms-key-id': 'alias/backups',
  });
});

describe('a listing', () => {
  it.each(['', '<NextContinuationToken/>', '<NextContinuationToken>same</NextContinuationToken>'])(
    'that is truncated and has the token "%s" is an error',
    async token => {
      const { bucket, storage } = await start();
      const body = `<ListBucketResult><IsTruncated>true</IsTruncated>${token}</ListBucketResult>`;
      bucket.intercept = () => ({ status: 200, body });
      await expect(storage.list('')).rejects.toMatchObject({ code: 'archive-unreachable' });
      await expect(storage.listChildren('')).rejects.toMatchObject({ code: 'archive-unreachable' });
    },
  );

  it('of a folder needs one page, and is also right if the store ignores the delimiter', async () => {
    const { bucket, storage, listStatuses } = await start();
    bucket.pageSize = 3;
    for (const key of ['base/', 'base/1/a', 'base/1/b', 'base/1/c/d', 'base/e']) bucket.put(key, '');
    expect((await storage.listChildren('base/')).toSorted()).toEqual(['1/', 'e']);
    expect(listStatuses()).toEqual([200]);
    bucket.intercept = ({ query }) => void query.delete('delimiter');
    expect((await storage.listChildren('base/')).toSorted()).toEqual(['1/', 'e']);
  });
});

it('only the start of an object is fetched, or kept if the store ignores the range', async () => {
  const { bucket, storage, listStatuses } = await start();
  bucket.put('a', CONTENT);
  bucket.put('empty', '');
  expect(String(await storage.readStart('a', 3))).toBe('con');
  expect(await storage.readStart('empty', 3)).toHaveLength(0);
  bucket.intercept = ({ headers }) => void delete headers.range;
  expect(String(await storage.readStart('a', 3))).toBe('con');
  expect(listStatuses()).toEqual([206, 416, 200]);
});

describe('the region', () => {
  it.each([
    ['address', '&region=address', { AWS_REGION: 'variable' }],
    ['variable', '', { AWS_REGION: 'variable', AWS_DEFAULT_REGION: 'fallback' }],
    ['fallback', '', { AWS_REGION: '', AWS_DEFAULT_REGION: 'fallback' }],
    ['usual', '', {}],
    ['other', '', { AWS_PROFILE: 'other' }],
    ['us-east-1', '', { AWS_CONFIG_FILE: '/dev/null' }],
  ])('is %s with the options "%s" and %o', async (region, options, env) => {
    const profile = '[profile other]\nregion=other\naws_access_key_id=a\naws_secret_access_key=b\n';
    stubEnv({ AWS_CONFIG_FILE: writeTempFile(`[default]\nregion=usual\n${profile}`), ...env });
    if ('AWS_PROFILE' in env) stubEnv({ AWS_ACCESS_KEY_ID: undefined });
    const { bucket, storage, listStatuses } = await start('amazon', options);
    bucket.region = region;
    await storage.list('');
    stubEnv({ AWS_ENDPOINT_URL_S3: bucket.endpoint });
    await openRawStorage(`s3://backups?path-style=true${options}`).list('');
    expect(listStatuses()).toEqual([200, 200]);
  });

  it.each([301, 400])('that a response with the status %i names is remembered', async status => {
    const { bucket, storage, listStatuses } = await start();
    bucket.region = 'eu-west-1';
    bucket.intercept = request => {
      const response = bucket.answer(request);
      return response.status === 301 ? { ...response, status } : response;
    };
    await storage.replace('a', CONTENT);
    expect(await storage.read('a')).toEqual(CONTENT);
    expect(await listNames(storage, '')).toEqual(['a']);
    expect(listStatuses()).toEqual([status, 200, 200, 200]);
  });

  it('is found by concurrent requests', async () => {
    const { bucket, storage } = await start();
    bucket.region = 'eu-west-1';
    expect(await Promise.all([...'abcdef'].map(name => storage.create(name, CONTENT)))).not.toContain(false);
  });
});

describe('a proxy', () => {
  it.each(['http://', ''])('in HTTP_PROXY with the scheme "%s" gets the requests', async scheme => {
    // The imitation ignores the host in a request's target, so it can stand in for a proxy and what is behind it.
    const { bucket: proxy } = await start();
    stubEnv({ no_proxy: undefined, HTTP_PROXY: proxy.endpoint.replace('http://', scheme) });
    const { bucket, storage } = await start();
    expect(await storage.create('a', Buffer.alloc(3_000_000))).toBe(true);
    expect([[...proxy.objects.keys()], bucket.requests]).toEqual([['a'], []]);
  });

  it('is not used for a host in NO_PROXY', async () => {
    const { bucket: proxy } = await start();
    stubEnv({ no_proxy: undefined, NO_PROXY: 'example.com, 127.0.0.1', HTTP_PROXY: proxy.endpoint });
    const { bucket, storage } = await start();
    await storage.list('');
    expect([proxy.requests.length, bucket.requests.length]).toEqual([0, 1]);
  });

  it('is not used for the subdomains of a name in NO_PROXY', () => {
    expect(toProxyEnv({ NO_PROXY: 'amazonaws.com,b' })['NO_PROXY']).toBe('amazonaws.com,.amazonaws.com,b,.b');
  });

  it('in HTTPS_PROXY is asked for a tunnel, and is left if it does not answer', async () => {
    const [targets, closings]: [unknown[], Promise<unknown>[]] = [[], []];
    const proxy = createServer().on('connect', (request, socket) => {
      targets.push(request.url);
      closings.push(once(socket.resume(), 'end').then(() => socket.destroy()));
    });
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
    onTestFinished(() => void proxy.close());
    const host = `127.0.0.1:${(proxy.address() as AddressInfo).port}`;
    stubEnv({ no_proxy: undefined, HTTPS_PROXY: `http://${host}` });
    const storage = openRawStorage(`s3://backups?endpoint=https://${host}`, { stallTimeoutMs: 200 });
    await expect(storage.list('')).rejects.toMatchObject({ code: 'archive-unreachable' });
    expect(new Set(targets)).toEqual(new Set([host]));
    await Promise.all(closings);
  });
});
