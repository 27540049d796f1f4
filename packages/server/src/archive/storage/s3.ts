// Archive storage in Amazon S3 or a compatible object store.

import { readFileSync } from 'node:fs';
import {
  DeleteObjectCommand,
  GetObjectCommand,
  HeadObjectCommand,
  ListObjectsV2Command,
  PutObjectCommand,
  type PutObjectCommandInput,
  S3Client,
  S3ServiceException,
} from '@aws-sdk/client-s3';
import { parseS3Address, type S3Address } from './s3-address.ts';
import { ArchiveError, type ArchiveStorage } from './storage.ts';

/** After these timeouts the service counts as unavailable, and the request is retried. */
const CONNECTION_TIMEOUT_MS = 5000;
const REQUEST_TIMEOUT_MS = 60_000;
const MAX_ATTEMPTS = 3;

type Encryption = Pick<PutObjectCommandInput, 'ServerSideEncryption' | 'SSEKMSKeyId'>;
/** A customer-provided key (SSE-C) must be sent with every request. */
type CustomerKey = Pick<PutObjectCommandInput, 'SSECustomerAlgorithm' | 'SSECustomerKey'>;

/** Stores an archive in an S3 bucket. */
export class S3Storage implements ArchiveStorage {
  readonly displayName: string;
  readonly flushIntervalMs = 5000;
  readonly #client: S3Client;
  readonly #address: S3Address;
  readonly #encryption: Encryption;
  readonly #customerKey: CustomerKey;

  /** Throws `archive-unreachable` if the address is invalid or the key file cannot be read. */
  constructor(url: string) {
    const address = parseS3Address(url);
    const { bucket, prefix, endpoint, region, pathStyle } = address;
    this.displayName = `s3://${bucket}/${prefix}`;
    this.#address = address;
    this.#encryption = encryptionParameters(address);
    this.#customerKey = readCustomerKey(address);
    this.#client = new S3Client({
      forcePathStyle: pathStyle,
      maxAttempts: MAX_ATTEMPTS,
      // Send checksums only where they are required. Some S3-compatible services do not support the SDK's newer
      // checksums, and would store them as part of the object. The checksums are not needed, because `create` verifies
      // each new object by reading it back.
      requestChecksumCalculation: 'WHEN_REQUIRED',
      responseChecksumValidation: 'WHEN_REQUIRED',
      requestHandler: { connectionTimeout: CONNECTION_TIMEOUT_MS, requestTimeout: REQUEST_TIMEOUT_MS },
      ...(endpoint === null ? {} : { endpoint }),
      ...(region === null
        ? endpoint === null
          ? {}
          : { region: process.env['AWS_REGION'] ?? 'us-east-1' }
        : { region }),
    });
  }

  async list(prefix: string): Promise<readonly string[]> {
    return await this.#withArchiveErrors(prefix, async () => {
      const names: string[] = [];
      for (let token: string | undefined; ; ) {
        const page = await this.#client.send(
          new ListObjectsV2Command({
            Bucket: this.#address.bucket,
            Prefix: this.#key(prefix),
            ContinuationToken: token,
          }),
        );
        for (const { Key } of page.Contents ?? [])
          if (Key !== undefined) names.push(Key.slice(this.#address.prefix.length));
        token = page.NextContinuationToken;
        if (!page.IsTruncated || token === undefined) return names;
      }
    });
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
      if (await this.#exists(name)) return false;
      try {
        await this.#put(name, content, { IfNoneMatch: '*' });
      } catch (error) {
        if (httpStatus(error) === 412) return false;
        if (httpStatus(error) !== 501) throw error;
        await this.#put(name, content, {});
      }
      await this.#verifyUpload(name, content);
      return true;
    });
  }

  async replace(name: string, content: Buffer): Promise<void> {
    await this.#withArchiveErrors(name, () => this.#put(name, content, {}));
  }

  async remove(name: string): Promise<void> {
    await this.#withArchiveErrors(name, () =>
      this.#client.send(new DeleteObjectCommand({ Bucket: this.#address.bucket, Key: this.#key(name) })),
    );
  }

  #key(name: string): string {
    return `${this.#address.prefix}${name}`;
  }

  async #put(name: string, content: Buffer, condition: Pick<PutObjectCommandInput, 'IfNoneMatch'>): Promise<void> {
    const location = { Bucket: this.#address.bucket, Key: this.#key(name) };
    await this.#client.send(
      new PutObjectCommand({ ...location, Body: content, ...condition, ...this.#encryption, ...this.#customerKey }),
    );
  }

  async #get(name: string): Promise<Buffer | null> {
    try {
      const response = await this.#client.send(
        new GetObjectCommand({ Bucket: this.#address.bucket, Key: this.#key(name), ...this.#customerKey }),
      );
      return Buffer.from((await response.Body?.transformToByteArray()) ?? []);
    } catch (error) {
      if (error instanceof S3ServiceException && error.name === 'NoSuchKey') return null;
      throw error;
    }
  }

  async #exists(name: string): Promise<boolean> {
    try {
      await this.#client.send(
        new HeadObjectCommand({ Bucket: this.#address.bucket, Key: this.#key(name), ...this.#customerKey }),
      );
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
      const isFull = httpStatus(error) === 507 || /Quota|StorageFull/.test((error as Error).name);
      const reason = `${(error as Error).name}: ${(error as Error).message}`;
      throw new ArchiveError(isFull ? 'archive-full' : 'archive-unreachable', `${this.displayName}${name}: ${reason}`, {
        cause: error,
      });
    }
  }
}

function httpStatus(error: unknown): number | null {
  return error instanceof S3ServiceException ? (error.$metadata.httpStatusCode ?? null) : null;
}

function encryptionParameters({ encryption }: S3Address): Encryption {
  if (encryption.kind !== 'service-key') return {};
  return {
    ServerSideEncryption: encryption.algorithm,
    ...(encryption.kmsKey === null ? {} : { SSEKMSKeyId: encryption.kmsKey }),
  };
}

function readCustomerKey({ encryption }: S3Address): CustomerKey {
  if (encryption.kind !== 'customer-key') return {};
  try {
    const key = Buffer.from(readFileSync(encryption.file, 'utf8').trim(), 'base64');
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
