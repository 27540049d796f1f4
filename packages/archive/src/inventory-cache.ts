// Keeps the archiver's inventory. Between two listings, a check costs a few small reads at any size of the archive.

import { isDeepStrictEqual } from 'node:util';
import {
  type ArchivedPosition,
  assessBackups,
  type BackupAssessment,
  type Inventory,
  listWindowIds,
  type RetentionPolicy,
} from '@understudy/core/archive';
import { SerialQueue } from '@understudy/os';
import type { Archive } from './archive.ts';

/** The archive is listed again after this time for each object, which is about one request to a bucket in a minute. */
const LISTING_INTERVAL_PER_OBJECT_MS = 60;
const MAX_LISTING_INTERVAL_MS = 3_600_000;

export class InventoryCache {
  readonly #policy: RetentionPolicy;
  readonly #queue = new SerialQueue();
  /** The inventory holds for `inputs`, until a time on the monotonic clock. */
  #cached: {
    readonly inventory: Inventory;
    readonly windowIds: ReadonlySet<string>;
    readonly inputs: unknown;
    readonly validUntilMs: number;
  } | null = null;

  constructor(policy: RetentionPolicy) {
    this.#policy = policy;
  }

  /** Null until the archive has been listed. Its listing has no WAL. */
  get inventory(): Inventory | null {
    return this.#cached?.inventory ?? null;
  }

  /** Returns null until the archive has been listed. */
  assess(position: ArchivedPosition): BackupAssessment | null {
    return this.#cached && assessBackups(this.#cached.inventory, this.#cached.windowIds, position);
  }

  clear(): void {
    this.#cached = null;
  }

  /**
   * Lists the archive if the last listing is old, if something that it depends on has changed, or if `isForced`.
   * Returns the whole inventory if it has listed. Throws `ArchiveError`.
   */
  async refresh(archive: Archive, isForced = false): Promise<Inventory | null> {
    return await this.#queue.run(async () => {
      const position = await archive.readPosition();
      const inputs = [
        position?.timeline,
        position?.sinceLsn,
        await archive.readRevision(),
        await archive.readDamageRecord(),
        await archive.storage.readKeyHints?.(),
      ];
      const cached = this.#cached;
      if (!isForced && cached && performance.now() < cached.validUntilMs && isDeepStrictEqual(inputs, cached.inputs))
        return null;
      const inventory = await archive.readInventory();
      const { entries, listing, readableSinceLsn, brokenRestore, objectCount } = inventory;
      this.#cached = {
        inventory: { entries, listing: { ...listing, wal: [] }, readableSinceLsn, readableWal: [], brokenRestore },
        windowIds: listWindowIds(inventory, this.#policy, Date.now()),
        inputs,
        validUntilMs:
          performance.now() + Math.min(objectCount * LISTING_INTERVAL_PER_OBJECT_MS, MAX_LISTING_INTERVAL_MS),
      };
      return inventory;
    });
  }
}
