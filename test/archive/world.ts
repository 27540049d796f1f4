// A primary with a replica, and their archive in an imitated bucket. The archiver runs only when a step asks for it,
// and each run begins with a check of the archive. The archive's code can come from another checkout.

import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { ArchiveStatus, ClusterConfiguration, RecoveryTarget } from '@understudy/core/archive';
import { cloneServer } from '@understudy/postgres/datadir';
import type { ArchiverOptions } from '../../packages/archive/src/messages.ts';
import type { BackupRecord } from '../../packages/archive/src/records.ts';
import type { ImitatedBucket } from '../../packages/archive/test/imitated-bucket.ts';
import { buildArchiverOptions } from '../../packages/archive/test/integration/archiver-fixture.ts';
import { createKey, writeKeyFile } from '../../packages/archive/test/key-file.ts';
import { createSandbox, type Sandbox, sql, startPrimary, type TestMember } from '../support/postgres-fixture.ts';
import { until } from '../support/wait.ts';

export type ArchiveCode = typeof import('../../packages/archive/src/index.ts') &
  typeof import('../../packages/archive/src/archiver.ts');

/** Loads the archive's code from the sources of a checkout, whose dependencies must be installed. */
export async function loadArchiveCode(checkout: string = join(import.meta.dirname, '../..')): Promise<ArchiveCode> {
  const load = (file: string) => import(join(checkout, 'packages/archive/src', file));
  return { ...(await load('index.ts')), ...(await load('archiver.ts')) };
}

const CONFIGURATION: ClusterConfiguration = {
  accessRules: 'host all all 127.0.0.1/32 scram-sha-256\n',
  postgres: {},
  settings: {},
  adoptedSettings: {},
  durability: { mode: 'async', acks: 1, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
};

export interface ArchiverRun {
  readonly status: ArchiveStatus;
  readonly events: readonly { readonly kind: string; readonly message: string }[];
}

export class World {
  readonly bucket: ImitatedBucket;
  keyFile: string | null = null;
  readonly #code: ArchiveCode;
  readonly #rows: { readonly sentAtMs: number; readonly acknowledgedAtMs: number }[] = [];
  #sandbox!: Sandbox;
  #primary!: TestMember;
  #replica: TestMember | null = null;
  #key = '';
  #copies = 0;

  constructor(code: ArchiveCode, bucket: ImitatedBucket) {
    this.#code = code;
    this.bucket = bucket;
  }

  async start(isEncrypted: boolean): Promise<void> {
    this.#sandbox = await createSandbox('embedded');
    const settings = { operatorSettings: { wal_keep_size: '2GB' } };
    this.#primary = await this.#sandbox.member('n1', 30, settings);
    await startPrimary(this.#primary);
    await sql(this.#primary, 'CREATE TABLE t (n int)');
    const source = { host: '127.0.0.1', port: this.#primary.spec.settings.port };
    this.#replica = await this.#sandbox.member('n2', 30, settings);
    await cloneServer(this.#replica.spec, { source, systemId: await this.#primary.server.systemId(), slotName: 'n2' });
    await this.#replica.server.start({
      role: 'replica',
      upstream: { ...source, applicationName: 'n2', slotName: 'n2' },
    });
    await this.#replica.server.waitUntilReady(60_000);
    if (!isEncrypted) return;
    this.#key = await createKey();
    this.keyFile = writeKeyFile(this.#sandbox.directory, 'key', this.#key);
  }

  async close(): Promise<void> {
    await this.#sandbox?.close();
    await this.bucket.close();
  }

  async write(switchesWal: boolean): Promise<void> {
    const sentAtMs = Date.now();
    await sql(this.#primary, 'INSERT INTO t DEFAULT VALUES');
    this.#rows.push({ sentAtMs, acknowledgedAtMs: Date.now() + 1 });
    if (switchesWal) await sql(this.#primary, 'SELECT pg_switch_wal(); CHECKPOINT');
  }

  async waitForReplay(): Promise<void> {
    const query = 'SELECT count(*)::int AS rows FROM t';
    await until('the replay', async () => (await sql(this.#replica!, query))[0]?.['rows'] === this.#rows.length);
  }

  async listBackups(): Promise<readonly BackupRecord[]> {
    return await (await this.#code.Archive.openIfExists(await this.#openStorage()))!.listBackups();
  }

  /** Promotes the replica, if there still is one. */
  async failOver(): Promise<void> {
    const replica = this.#replica;
    if (replica === null) return;
    await this.#primary.server.stop(60_000);
    await replica.server.stopReceivingWal(60_000);
    await replica.server.promote(2, AbortSignal.timeout(60_000));
    await replica.server.setSynchronousNames({ kind: 'none' }, 60_000);
    [this.#primary, this.#replica] = [replica, null];
  }

  /** Adds a key, and removes the previous one as soon as the archive's records have the new one. */
  async replaceKeyTooEarly(): Promise<void> {
    if (this.keyFile === null) return;
    const previous = this.#key;
    this.#key = await createKey();
    writeKeyFile(this.#sandbox.directory, 'key', previous, this.#key);
    await this.runArchiver();
    await (await this.#openStorage()).addKeysToRecords!(new AbortController().signal);
    writeKeyFile(this.#sandbox.directory, 'key', this.#key);
  }

  /**
   * Runs an archiver until it has archived all WAL and promises a window without doubts, and with `takesBackup` until
   * it has added a backup. Throws if a backup fails.
   */
  async runArchiver({
    takesBackup = false,
    ...change
  }: Partial<ArchiverOptions> & { takesBackup?: boolean } = {}): Promise<ArchiverRun> {
    const storage = Object.assign(await this.#openStorage(), { flushIntervalMs: 100 });
    const options = {
      ...buildArchiverOptions(this.#sandbox.directory, storage),
      ...(takesBackup && { backupIntervalMs: 0 }),
      ...change,
    };
    const toAddress = ({ id, spec }: TestMember) => ({
      id,
      host: '127.0.0.1',
      port: spec.settings.port,
      isLocal: true,
    });
    const servers = { primary: toAddress(this.#primary), replicas: this.#replica ? [toAddress(this.#replica)] : [] };
    const events: ArchiverRun['events'][number][] = [];
    let status: ArchiveStatus | undefined;
    const archiver = new this.#code.Archiver(
      options,
      storage,
      { ...servers, configuration: CONFIGURATION },
      message => {
        if (message.kind === 'event') events.push(message.event);
        else status = message.status;
      },
    );
    const startMs = Date.now();
    void archiver.run();
    const isSettled = (): ArchiverRun | null => {
      const failure = events.find(({ kind }) => kind === 'backup-failed');
      if (failure) throw new Error(failure.message);
      if (!status?.oldestAtMs || status.alarm === 'archive-unrestorable') return null;
      if (takesBackup && !events.some(({ kind }) => kind === 'backup-taken')) return null;
      return status.newestAtMs! > Math.max(startMs, status.lastBackupAtMs!) ? { status, events } : null;
    };
    return await until('the archiver has settled', isSettled, undefined, () =>
      JSON.stringify({ status, events }),
    ).finally(() => archiver.stop());
  }

  /** Restores the moment, or the backup that ended then. Throws unless it has that time's rows and access rules. */
  async assertRestores(atMs: number | 'newest', backupId?: string): Promise<void> {
    const recoveryTarget: RecoveryTarget =
      atMs === 'newest'
        ? { kind: atMs }
        : backupId
          ? { kind: 'backup', id: backupId, atMs }
          : { kind: 'time', atMs, microseconds: 0 };
    const archive = await this.#code.Archive.openIfExists(await this.#openStorage());
    const result = await archive?.planRecovery(recoveryTarget);
    if (!archive || !result?.ok) throw new Error(`${atMs} has no plan: ${result?.ok === false && result.error.kind}`);
    const copy = await this.#sandbox.member(`copy${++this.#copies}`);
    const options = { plan: result.plan, recoveryTarget, minTimeline: null, onProgress: () => undefined };
    const { configuration } = await this.#code.restoreToPointInTime(copy.spec, archive, options);
    if (configuration?.accessRules !== CONFIGURATION.accessRules) throw new Error(`${atMs} lacks its access rules`);
    await copy.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await copy.server.waitUntilReady(60_000);
    const { length: rows } = await sql(copy, 'TABLE t');
    await copy.server.fence();
    await rm(copy.spec.paths.memberDirectory, { recursive: true });
    const limitMs = atMs === 'newest' ? Number.POSITIVE_INFINITY : atMs;
    const min = this.#rows.filter(({ acknowledgedAtMs }) => acknowledgedAtMs <= limitMs).length;
    const max = this.#rows.filter(({ sentAtMs }) => sentAtMs <= limitMs).length;
    if (rows < min || rows > max) throw new Error(`${atMs} has ${rows} rows instead of ${min}`);
  }

  #openStorage() {
    return this.#code.openArchiveStorage(this.bucket.address('shop'), this.keyFile);
  }
}
