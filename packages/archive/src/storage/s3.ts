// Archive storage in Amazon S3 or a compatible object store.

import { hash } from 'node:crypto';
import {
  DeleteObjectCommand,
  GetObjectCommand,
  HeadObjectCommand,
  ListObjectsV2Command,
  PutObjectCommand,
  type PutObjectCommandInput,
  type S3Client,
  S3ServiceException,
} from '@aws-sdk/client-s3';
import { readFile, readFileSync } from '@understudy/os/fs';
import { parseS3Address, type S3Address } from './s3-address.ts';
import { httpStatus, S3Requester } from './s3-requests.ts';
import { ArchiveError, type RawStorage, type StorageOptions, type StoredObject } from './storage.ts';

type Encryption = Pick<PutObjectCommandInput, 'ServerSideEncryption' | 'SSEKMSKeyId'>;
/** A customer-provided key (SSE-C) must be sent with every request. */
type CustomerKey = Pick<PutObjectCommandInput, 'SSECustomerAlgorithm' | 'SSECustomerKey'>;

/** Stores an archive in an S3 bucket. */
export class S3Storage implements RawStorage {
  readonly displayName: string;
  readonly flushIntervalMs = 5000;
  readonly #requester: S3Requester;
  readonly #address: S3Address;
  readonly #encryption: Encryption;
  #customerKey: CustomerKey;

  /** Throws `archive-unreachable` if the address is invalid or the key file cannot be read. */
  constructor(url: string, { stallTimeoutMs }: StorageOptions) {
    const address = parseS3Address(url);
    const { bucket, prefix } = address;
    this.displayName = `s3://${bucket}/${prefix}`;
    this.#address = address;
    this.#encryption = encryptionParameters(address);
    this.#customerKey = readCustomerKey(address);
    this.#requester = new S3Requester(address, stallTimeoutMs);
  }

  async list(prefix: string): Promise<readonly StoredObject[]> {
    return await this.#withArchiveErrors(prefix, async () => {
      const { Bucket, Key: Prefix } = this.#locate(prefix);
      const names: StoredObject[] = [];
      for (let token: string | undefined; ;) {
        const page = await this.#requester.send(client =>
          client.send(new ListObjectsV2Command({ Bucket, Prefix, ContinuationToken: token })),
        );
        for (const { Key, StorageClass } of page.Contents ?? [])
          if (Key !== undefined)
            names.push({
              name: Key.slice(this.#address.prefix.length),
              isCold: StorageClass === 'GLACIER' || StorageClass === 'DEEP_ARCHIVE',
            });
        token = page.NextContinuationToken;
        if (!page.IsTruncated || token === undefined) return names;
      }
    });
  }

  async listChildren(prefix: string): Promise<readonly string[]> {
    return [...new Set((await this.list(prefix)).map(({ name }) => name.slice(prefix.length).replace(/\/.*/s, '/')))];
  }

  async readStart(name: string, maxBytes: number): Promise<Buffer | null> {
    return (await this.read(name))?.subarray(0, maxBytes) ?? null;
  }

  async read(name: string): Promise<Buffer | null> {
    return await this.#withArchiveErrors(name, () => this.#get(name));
  }

  /**
   * Uploads with If-None-Match, so that the service rejects a second writer of the same name. Some services do not
   * support that header, so this method also checks that the name is free before the upload, and compares the stored
   * content afterwards.
   */
  async create(name: string, content: Buffer): Promise<boolean> {
    return await this.#withArchiveErrors(name, async () => {
      if (await this.#requester.send(client => this.#exists(client, name))) return false;
      let hasSent = false;
      const upload = async (client: S3Client): Promise<unknown> => {
        // An attempt whose response was lost may have stored the object. A service that rejects the repetition may
        // reset the connection in the middle of the upload, which would look like one more failure.
        if (hasSent && (await this.#exists(client, name))) return;
        hasSent = true;
        return await this.#put(client, name, content, { IfNoneMatch: '*' });
      };
      try {
        await this.#requester.send(upload, content.length);
      } catch (error) {
        if (httpStatus(error) === 412) return (await this.#get(name))?.equals(content) ?? false;
        if (httpStatus(error) !== 501) throw error;
        await this.replace(name, content);
      }
      await this.#verifyUpload(name, content);
      return true;
    });
  }

  async replace(name: string, content: Buffer): Promise<void> {
    await this.#withArchiveErrors(name, () =>
      this.#requester.send(client => this.#put(client, name, content, {}), content.length),
    );
  }

  async remove(name: string): Promise<void> {
    await this.#withArchiveErrors(name, () =>
      // Amazon confirms the deletion of a missing object, but Google reports it.
      this.#requester.send(client => client.send(new DeleteObjectCommand(this.#locate(name)))).catch(nullIfNoSuchKey),
    );
  }

  #locate(name: string): { Bucket: string; Key: string } {
    return { Bucket: this.#address.bucket, Key: `${this.#address.prefix}${name}` };
  }

  async #put(
    client: S3Client,
    name: string,
    content: Buffer,
    condition: Pick<PutObjectCommandInput, 'IfNoneMatch'>,
  ): Promise<void> {
    // A bucket with Object Lock refuses an upload that has no checksum.
    const body = { Body: content, ContentMD5: hash('md5', content, 'base64') };
    const input = { ...this.#locate(name), ...body, ...condition, ...this.#encryption, ...this.#customerKey };
    await client.send(new PutObjectCommand(input));
  }

  async #get(name: string): Promise<Buffer | null> {
    try {
      return await this.#requester.send(async client => {
        const response = await client.send(new GetObjectCommand({ ...this.#locate(name), ...this.#customerKey }));
        return Buffer.from((await response.Body?.transformToByteArray()) ?? []);
      });
    } catch (error) {
      if (error instanceof S3ServiceException && error.name === 'NoSuchKey') return null;
      throw error;
    }
  }

  async #exists(client: S3Client, name: string): Promise<boolean> {
    try {
      await client.send(new HeadObjectCommand({ ...this.#locate(name), ...this.#customerKey }));
      return true;
    } catch (error) {
      if (httpStatus(error) === 404) return false;
      throw error;
    }
  }

  async #verifyUpload(name: string, content: Buffer): Promise<void> {
    const stored = await this.#get(name);
    if (stored?.equals(content)) return;
    throw new ArchiveError(
      'archive-damaged',
      `${this.displayName}${name} does not hold what was sent: ${stored?.length ?? 'no'} bytes of ${content.length}`,
    );
  }

  async #withArchiveErrors<T>(name: string, work: () => Promise<T>): Promise<T> {
    try {
      return await work();
    } catch (error) {
      if (error instanceof ArchiveError) throw error;
      // The operator may have corrected the key file.
      this.#customerKey = await rereadCustomerKey(this.#address);
      const isFull = httpStatus(error) === 507 || /Quota|StorageFull/.test((error as Error).name);
      const reason = `${(error as Error).name}: ${(error as Error).message}`;
      throw new ArchiveError(isFull ? 'archive-full' : 'archive-unreachable', `${this.displayName}${name}: ${reason}`, {
        cause: error,
      });
    }
  }
}

function nullIfNoSuchKey(error: unknown): null {
  if (error instanceof S3ServiceException && error.name === 'NoSuchKey') return null;
  throw error;
}

function encryptionParameters({ encryption }: S3Address): Encryption {
  if (encryption.kind !== 'service-key') return {};
  return {
    ServerSideEncryption: encryption.algorithm,
    ...(encryption.kmsKey === null ? {} : { SSEKMSKeyId: encryption.kmsKey }),
  };
}

async function rereadCustomerKey(address: S3Address): Promise<CustomerKey> {
  if (address.encryption.kind !== 'customer-key') return {};
  const [result] = await Promise.allSettled([readFile(address.encryption.file, 'utf8')]);
  return readCustomerKey(address, () => {
    if (result.status === 'rejected') throw result.reason;
    return result.value;
  });
}

function readCustomerKey({ encryption }: S3Address, read = (path: string) => readFileSync(path, 'utf8')): CustomerKey {
  if (encryption.kind !== 'customer-key') return {};
  try {
    const key = Buffer.from(read(encryption.file).trim(), 'base64');
    if (key.length !== 32) throw new Error('it holds no 32 bytes in Base64 (openssl rand -base64 32)');
    return { SSECustomerAlgorithm: 'AES256', SSECustomerKey: key.toString('base64') };
  } catch (error) {
    throw new ArchiveError(
      'archive-unreachable',
      `the key in ${encryption.file} cannot be used: ${(error as Error).message}`,
      {
        cause: error,
      },
    );
  }
}
