// An S3 service with one bucket, in this process. It imitates the answers that Amazon, Google and Backblaze document
// for the requests of an archive, and checks no signature.

import { hash } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingHttpHeaders, type OutgoingHttpHeaders } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';

export const DIALECTS = ['amazon', 'google', 'backblaze'] as const;
export type Dialect = (typeof DIALECTS)[number];

/** With these variables, an S3 client looks for nothing outside of its environment. */
export const BUCKET_ENV = {
  AWS_ACCESS_KEY_ID: 'archiver',
  AWS_SECRET_ACCESS_KEY: 'example',
  AWS_EC2_METADATA_DISABLED: 'true',
  AWS_CONFIG_FILE: '/dev/null',
  AWS_SHARED_CREDENTIALS_FILE: '/dev/null',
  no_proxy: '*',
} as const;

export interface BucketObject {
  readonly content: Buffer;
  /** Counts the bucket's writes, so that a later write has a higher number. */
  readonly sequence: number;
  readonly writtenAtMs: number;
  storageClass: string;
  /** The state of a request to restore the object from cold storage. */
  restore: 'none' | 'running' | 'done';
}

export interface BucketRequest {
  readonly method: string;
  /** Is empty for a listing. */
  readonly key: string;
  readonly query: URLSearchParams;
  readonly headers: IncomingHttpHeaders;
  readonly body: Buffer;
}

export interface BucketResponse {
  readonly status: number;
  readonly headers?: OutgoingHttpHeaders;
  readonly body?: Buffer | string;
}

const element = (name: string, content: unknown): string => `<${name}>${String(content)}</${name}>`;
const escapeXml = (text: string): string => text.replaceAll('&', '&amp;').replaceAll('<', '&lt;');
const isColdClass = ({ storageClass }: BucketObject): boolean => ['GLACIER', 'DEEP_ARCHIVE'].includes(storageClass);

export function errorResponse(status: number, code: string, message = code): BucketResponse {
  return { status, body: element('Error', element('Code', code) + element('Message', message)) };
}

export class ImitatedBucket {
  readonly dialect: Dialect;
  /** The current version of each key. A test may delete entries, as a lifecycle rule would. */
  readonly objects = new Map<string, BucketObject>();
  /** The versions that were overwritten, or hidden by a delete marker, while `hasObjectLock` was set. */
  readonly oldVersions: { readonly key: string; readonly object: BucketObject }[] = [];
  /** The requests so far, without their bodies. */
  readonly requests: (Omit<BucketRequest, 'body'> & { readonly status: number })[] = [];
  /** Object Lock with a default retention, and the versioning that it requires. */
  hasObjectLock = false;
  /** The keys that the credentials may not delete: all, none, or those that the function accepts. */
  refusesDeletion: boolean | ((key: string) => boolean) = false;
  /** The most keys and folders on one page of a listing. */
  pageSize = 1000;
  /** If set, a request that is signed for another region is redirected. */
  region: string | null = null;
  /** May answer a request in place of the bucket, or delay it. */
  intercept: (request: BucketRequest) => BucketResponse | undefined | Promise<BucketResponse | undefined> = () =>
    undefined;
  #writeCount = 0;
  readonly #server = createServer((request, response) => {
    const { method = '', headers } = request;
    const { pathname, searchParams: query } = new URL(request.url ?? '', 'http://bucket');
    const key = decodeURIComponent(pathname).split('/').slice(2).join('/');
    const respond = async (body: Buffer): Promise<void> => {
      const received = { method, key, query, headers, body };
      const answer = (await this.intercept(received)) ?? this.answer(received);
      this.requests.push({ method, key, query, headers, status: answer.status });
      response.writeHead(answer.status, answer.headers).end(answer.body);
    };
    buffer(request)
      .then(respond)
      .catch(() => response.destroy());
  });

  private constructor(dialect: Dialect) {
    this.dialect = dialect;
  }

  /** Listens on loopback. The clients need `BUCKET_ENV` in their environment. */
  static async start(dialect: Dialect = 'amazon'): Promise<ImitatedBucket> {
    const bucket = new ImitatedBucket(dialect);
    await once(bucket.#server.listen(0, '127.0.0.1'), 'listening');
    return bucket;
  }

  get endpoint(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** Returns the address of an archive whose keys begin with `prefix/`, or of one at the top of the bucket. */
  address(prefix = ''): string {
    return `s3://backups/${prefix}?endpoint=${this.endpoint}&path-style=true`;
  }

  /** Writes an object as another client would. */
  put(key: string, content: Buffer | string): void {
    this.#retire(key);
    this.#writeCount += 1;
    const written = { sequence: this.#writeCount, writtenAtMs: Date.now() };
    this.objects.set(key, { content: Buffer.from(content), ...written, storageClass: 'STANDARD', restore: 'none' });
  }

  /** Moves the objects whose keys begin with `prefix` to a storage class. Only GLACIER and DEEP_ARCHIVE are cold. */
  freeze(prefix: string, storageClass = 'GLACIER'): void {
    for (const [key, object] of this.objects)
      if (key.startsWith(prefix)) Object.assign(object, { storageClass, restore: 'none' });
  }

  /** Restores the objects whose keys begin with `prefix`. They keep their storage class. */
  thaw(prefix: string, restore: 'running' | 'done' = 'done'): void {
    for (const [key, object] of this.objects) if (key.startsWith(prefix)) object.restore = restore;
  }

  async close(): Promise<void> {
    this.#server.close().closeAllConnections();
    await once(this.#server, 'close');
  }

  /** Carries out a request. `intercept` may call this to change the request or its answer. */
  answer(request: BucketRequest): BucketResponse {
    const { method, key, query, headers } = request;
    if (this.region !== null && !headers.authorization?.includes(`/${this.region}/`))
      return { ...errorResponse(301, 'PermanentRedirect'), headers: { 'x-amz-bucket-region': this.region } };
    if (query.has('list-type')) return this.#list(request);
    if (method === 'PUT') return this.#upload(request);
    return method === 'DELETE' ? this.#delete(key) : this.#download(request);
  }

  #retire(key: string): void {
    const object = this.objects.get(key);
    if (object !== undefined && this.hasObjectLock) this.oldVersions.push({ key, object });
    this.objects.delete(key);
  }

  #upload({ key, headers, body }: BucketRequest): BucketResponse {
    const md5 = headers['content-md5'];
    if (this.hasObjectLock && md5 === undefined && !Object.keys(headers).some(name => name.includes('-checksum-')))
      return errorResponse(400, 'InvalidRequest', 'an upload to a locked bucket needs a checksum');
    if (md5 !== undefined && md5 !== hash('md5', body, 'base64')) return errorResponse(400, 'BadDigest');
    // Google defines If-None-Match only for downloads.
    if (headers['if-none-match'] !== undefined) {
      if (this.dialect === 'backblaze') return errorResponse(501, 'NotImplemented');
      if (this.dialect === 'amazon' && this.objects.has(key)) return errorResponse(412, 'PreconditionFailed');
    }
    this.put(key, body);
    return { status: 200 };
  }

  #delete(key: string): BucketResponse {
    if (typeof this.refusesDeletion === 'function' ? this.refusesDeletion(key) : this.refusesDeletion)
      return errorResponse(403, 'AccessDenied');
    if (this.dialect === 'google' && !this.objects.has(key)) return errorResponse(404, 'NoSuchKey');
    this.#retire(key);
    return { status: 204, headers: this.hasObjectLock ? { 'x-amz-delete-marker': 'true' } : {} };
  }

  #download({ method, key, headers }: BucketRequest): BucketResponse {
    const object = this.objects.get(key);
    if (object === undefined) return errorResponse(404, 'NoSuchKey');
    if (method === 'HEAD') return { status: 200 };
    if (isColdClass(object) && object.restore !== 'done') return errorResponse(403, 'InvalidObjectState');
    const [, first, last] = /^bytes=(\d+)-(\d+)$/.exec(headers.range ?? '') ?? [];
    if (first === undefined) return { status: 200, body: object.content };
    if (Number(first) >= object.content.length) return errorResponse(416, 'InvalidRange');
    return { status: 206, body: object.content.subarray(Number(first), Number(last) + 1) };
  }

  #list({ query, headers }: BucketRequest): BucketResponse {
    const showsRestores = headers['x-amz-optional-object-attributes'] === 'RestoreStatus';
    // Only Amazon documents this header, so the imitation assumes the worst of the others.
    if (showsRestores && this.dialect !== 'amazon') return errorResponse(501, 'NotImplemented');
    const [prefix, delimiter] = [query.get('prefix') ?? '', query.get('delimiter')];
    const token = query.get('continuation-token');
    const after = token === null ? (query.get('start-after') ?? '') : Buffer.from(token, 'hex').toString();
    const entries = new Map<string, string>();
    for (const [key, object] of this.objects) {
      if (!key.startsWith(prefix)) continue;
      const end = delimiter === null ? -1 : key.indexOf(delimiter, prefix.length);
      const folder = key.slice(0, end + 1);
      if (end === -1) entries.set(key, formatListedObject(key, object, showsRestores));
      else entries.set(folder, element('CommonPrefixes', element('Prefix', escapeXml(folder))));
    }
    const names = [...entries.keys()].filter(name => name > after).sort();
    const page = names.slice(0, Math.min(this.pageSize, Number(query.get('max-keys') ?? Infinity)));
    const isTruncated = page.length < names.length;
    const next = isTruncated ? element('NextContinuationToken', Buffer.from(page.at(-1) ?? '').toString('hex')) : '';
    const content = element('IsTruncated', isTruncated) + next + page.map(name => entries.get(name)).join('');
    return { status: 200, body: element('ListBucketResult', content) };
  }
}

function formatListedObject(key: string, object: BucketObject, showsRestores: boolean): string {
  const expiry = object.restore === 'done' ? element('RestoreExpiryDate', '2099-01-01T00:00:00.000Z') : '';
  const restoreStatus = element('RestoreStatus', element('IsRestoreInProgress', object.restore === 'running') + expiry);
  return element(
    'Contents',
    element('Key', escapeXml(key)) +
      element('LastModified', new Date(object.writtenAtMs).toISOString()) +
      element('Size', object.content.length) +
      element('StorageClass', object.storageClass) +
      (showsRestores && object.restore !== 'none' ? restoreStatus : ''),
  );
}
