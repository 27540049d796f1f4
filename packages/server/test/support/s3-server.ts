// Runs a local S3-compatible server (s3rver) for archive tests.

import { mkdirSync } from 'node:fs';
import { createRequire } from 'node:module';

/** A running S3-compatible server with one bucket. */
export interface S3TestServer {
  readonly bucket: string;
  /** Returns the URL of a prefix in the bucket. */
  address(prefix: string): string;
  close(): Promise<void>;
}

/** The part of s3rver that is used here. The package has no type declarations. */
type S3rver = new (options: object) => { run(): Promise<{ readonly port: number }>; close(): Promise<void> };

/** Starts the server and puts its credentials into the environment, where S3 clients look for them. */
export async function startS3TestServer(directory: string): Promise<S3TestServer> {
  process.env['AWS_ACCESS_KEY_ID'] = 'S3RVER';
  process.env['AWS_SECRET_ACCESS_KEY'] = 'S3RVER';
  mkdirSync(directory, { recursive: true });
  const Server = createRequire(import.meta.url)('s3rver') as S3rver;
  const bucket = 'backups';
  const server = new Server({
    address: '127.0.0.1',
    port: 0,
    silent: true,
    directory,
    configureBuckets: [{ name: bucket, configs: [] }],
  });
  const { port } = await server.run();
  return {
    bucket,
    address: prefix => `s3://${bucket}/${prefix}?endpoint=http://127.0.0.1:${port}&path-style=true`,
    close: () => server.close(),
  };
}
