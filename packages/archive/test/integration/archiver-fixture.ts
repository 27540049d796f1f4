// Runs an archiver in the test's process for one server, and restores from its archive.

import { join } from 'node:path';
import type { ArchiveStatus, RecoveryTarget } from '@understudy/core/archive';
import type { UnsavedEvent } from '@understudy/core/cluster';
import { CREDENTIALS, type Sandbox, type TestMember } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { Archive } from '../../src/archive.ts';
import { Archiver } from '../../src/archiver.ts';
import type { ArchiverOptions } from '../../src/messages.ts';
import { type RecoveryStopPoint, restoreToPointInTime } from '../../src/point-in-time-recovery.ts';
import type { ArchiveStorage } from '../../src/storage/storage.ts';

const DAY_MS = 86_400_000;

export function buildArchiverOptions(directory: string, storage: ArchiveStorage): ArchiverOptions {
  return {
    location: storage.displayName,
    keyFile: null,
    archiveId: 'a',
    isNewArchive: true,
    sequenceFile: null,
    clusterName: 'main',
    credentials: CREDENTIALS,
    tls: null,
    backupIntervalMs: DAY_MS,
    retentionMs: DAY_MS,
    cleansUp: true,
    verifyIntervalMs: Number.POSITIVE_INFINITY,
    verifyOptions: {
      directory: join(directory, 'proof'),
      provider: { kind: 'embedded' },
      binaryCopyDirectory: '/var/lib/understudy/bin',
    },
  };
}

/** The archiver of a cluster on several machines, which has only the WAL to tell whose past an archive is. */
export class TestArchiver {
  readonly events: UnsavedEvent[] = [];
  status: ArchiveStatus | null = null;
  /** Every alarm that a status has shown. */
  readonly alarms: Set<ArchiveStatus['alarm']> = new Set();
  readonly #archiver: Archiver;

  constructor(sandbox: Sandbox, storage: ArchiveStorage, { id, spec }: TestMember, isLocal = true) {
    const options = buildArchiverOptions(sandbox.directory, storage);
    const primary = { id, host: '127.0.0.1', port: spec.settings.port, isLocal };
    this.#archiver = new Archiver(options, storage, { primary, replicas: [] }, message => {
      if (message.kind === 'event') this.events.push(message.event);
      else this.status = message.status;
      this.alarms.add(this.status?.alarm);
    });
    void this.#archiver.run();
  }

  /** Waits until the archive has a base backup and everything that was committed before this call. */
  async catchUp(): Promise<void> {
    const nowMs = Date.now();
    // A time in the future is from before the clock was set back.
    const isSinceCall = (atMs: number): boolean => atMs > nowMs && atMs <= Date.now();
    await until('all WAL is archived', async () => this.status?.backups && isSinceCall(this.status.newestAtMs ?? 0));
  }

  stop(): Promise<void> {
    return this.#archiver.stop();
  }
}

/** Restores the archive into `copy`, and starts it. */
export async function restoreAndStart(
  storage: ArchiveStorage,
  recoveryTarget: RecoveryTarget,
  copy: TestMember,
  backupId?: string,
): Promise<RecoveryStopPoint> {
  const archive = (await Archive.openIfExists(storage))!;
  const result = await archive.planRecovery(recoveryTarget, backupId);
  if (!result.ok) throw new Error(result.error.kind);
  const options = { plan: result.plan, recoveryTarget, minTimeline: null, onProgress: () => undefined };
  const stopPoint = await restoreToPointInTime(copy.spec, archive, options);
  await copy.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  await copy.server.waitUntilReady(20_000);
  return stopPoint;
}
