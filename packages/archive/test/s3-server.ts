// Runs SeaweedFS from conda-forge behind a fault-injecting proxy. A test that uses it must declare `micromamba`.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { CreateBucketCommand, PutObjectCommand, S3Client } from '@aws-sdk/client-s3';
import { pollUntil } from '@understudy/os';
import { condaBin, install } from '../../../test/apps/software.ts';
import { freePort } from '../../../test/support/free-port.ts';
import { FaultProxy } from '../../server/test/support/fault-proxy.ts';
import { BUCKET_ENV } from './imitated-bucket.ts';

export const S3_KEYS = { accessKey: BUCKET_ENV.AWS_ACCESS_KEY_ID, secretKey: BUCKET_ENV.AWS_SECRET_ACCESS_KEY };
const START_TIMEOUT_MS = 110_000;

/** A running S3-compatible server with one bucket. */
export interface S3TestServer {
  readonly bucket: string;
  readonly proxy: FaultProxy;
  /** Returns the URL of a prefix in the bucket. */
  address(prefix: string): string;
  close(): Promise<void>;
}

/** Starts the server and puts its credentials into the environment, where S3 clients look for them. */
export async function startS3TestServer(directory: string): Promise<S3TestServer> {
  install({ conda: 'seaweedfs' });
  Object.assign(process.env, BUCKET_ENV);
  mkdirSync(directory, { recursive: true });
  const identities = [{ name: 'archiver', credentials: [S3_KEYS], actions: ['Admin'] }];
  writeFileSync(join(directory, 's3.json'), JSON.stringify({ identities }));
  const port = await freePort();
  const args = [
    ...'-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none'.split(
      ' ',
    ),
    ...'-volume.max=100 -volume.minFreeSpace=0 -master.volumeSizeLimitMB=256 -filer.localSocket=filer.sock'.split(' '),
    ...`-s3 -s3.config=s3.json -s3.localSocket=s3.sock -s3.port.iceberg=0 -s3.port=${port}`.split(' '),
  ];
  for (const name of ['master', 'volume', 'filer']) args.push(`-${name}.port=${await freePort()}`);
  // SeaweedFS has no option for the place of these sockets.
  const sockets: string[] = [];
  for (const name of ['master', 'volume', 'filer', 's3']) {
    const grpcPort = await freePort();
    args.push(`-${name}.port.grpc=${grpcPort}`);
    sockets.push(`/tmp/seaweedfs-${name}-grpc-${grpcPort}.sock`);
  }
  const child = spawn(join(condaBin('seaweedfs'), 'weed'), args, {
    cwd: directory,
    env: { TMPDIR: directory },
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  let log = '';
  child.stderr.on('data', (text: Buffer) => {
    log = `${log}${text}`.slice(-4000);
  });
  const exited = once(child, 'exit');
  const proxy = new FaultProxy(port);
  const endpoint = await proxy.listen();
  const close = async (): Promise<void> => {
    proxy.close();
    child.kill('SIGKILL');
    await exited;
    for (const socket of sockets) rmSync(socket, { force: true });
  };
  const bucket = 'backups';
  const client = new S3Client({ endpoint, forcePathStyle: true, region: 'us-east-1' });
  const tryWrite = async (): Promise<unknown> => {
    if (child.exitCode !== null) return false;
    await client.send(new CreateBucketCommand({ Bucket: bucket })).catch(() => undefined);
    return await client.send(new PutObjectCommand({ Bucket: bucket, Key: 'ready', Body: 'yes' })).catch(() => null);
  };
  if (!(await pollUntil(tryWrite, { timeoutMs: START_TIMEOUT_MS, intervalMs: 200 }))) {
    await close();
    throw new Error(`SeaweedFS did not start: ${log}`);
  }
  return { bucket, proxy, address: prefix => `s3://${bucket}/${prefix}?endpoint=${endpoint}&path-style=true`, close };
}
