// Adds a record to the archive for each change of the cluster's configuration.

import { isDeepStrictEqual } from 'node:util';
import type { ArchivedPosition, ClusterConfiguration } from '@understudy/core/archive';
import { readLastEditTime, readServerConfiguration } from '@understudy/postgres/config';
import type { Archive } from './archive.ts';
import { nullIfUnreadable } from './storage/storage.ts';

/** Beyond this many changes during an outage of the storage, the oldest are dropped, and a restore warns of the gap. */
export const MAX_PENDING_CHANGES = 100;
/** The newest record is read again after this time, and replaced if it is missing or damaged. */
const CHECK_INTERVAL_MS = 600_000;

interface NewestRecord {
  readonly archive: Archive;
  readonly sequence: number;
  /** Null if there is none, or if it cannot be read. */
  readonly configuration: ClusterConfiguration | null;
  readonly validUntilMs: number;
}

export class ConfigurationRecorder {
  #current: ClusterConfiguration | null = null;
  /** The changes that are not in the archive yet, oldest first. */
  #pending: { readonly configuration: ClusterConfiguration; readonly atMs: number }[] = [];
  #hasDroppedChanges = false;
  #newest: NewestRecord | null = null;

  /** Call this with each new cluster state. `isArchiving` is false while another machine records the changes. */
  observe(configuration: ClusterConfiguration, isArchiving: boolean): void {
    if (isDeepStrictEqual(configuration, this.#current)) return;
    this.#current = configuration;
    if (!isArchiving) this.#pending = [];
    if (this.#pending.push({ configuration, atMs: Date.now() }) <= MAX_PENDING_CHANGES) return;
    this.#pending.shift();
    this.#hasDroppedChanges = true;
  }

  /**
   * Records the changes so far, including edits of the files in the primary's `dataDirectory`. Returns the number of
   * the newest record. Throws `ArchiveError`.
   *
   * @param previous The position that was archived before the changes.
   */
  async flush(archive: Archive, previous: ArchivedPosition, dataDirectory: string | undefined): Promise<number> {
    let newest = this.#newest;
    if (newest?.archive !== archive || performance.now() > newest.validUntilMs)
      newest = await readNewestRecord(archive, previous);
    const current = this.#current;
    if (current === null) return newest.sequence;
    const server = dataDirectory && (await readServerConfiguration(dataDirectory, current.postgres));
    const editedAtMs = Math.min(Date.now(), dataDirectory ? await readLastEditTime(dataDirectory) : Infinity);
    // If only the files have changed, nothing is pending.
    for (const change of [...this.#pending, { configuration: this.#current!, atMs: editedAtMs }]) {
      const configuration = { ...change.configuration, ...(server && { server }) };
      if (!isDeepStrictEqual(configuration, newest.configuration)) {
        const sequence: number = newest.sequence + (this.#hasDroppedChanges ? 2 : 1);
        this.#hasDroppedChanges = false;
        // This archiver may have seen the change long ago, while another machine had the primary and its files.
        const atMs = Math.ceil(Math.max(change.atMs, previous.atMs));
        await archive.putConfiguration({ ...previous, sequence, atMs }, configuration);
        this.#newest = newest = { ...newest, sequence, configuration };
      }
      this.#pending = this.#pending.filter(each => each !== change);
    }
    this.#newest = newest;
    return newest.sequence;
  }
}

async function readNewestRecord(archive: Archive, position: ArchivedPosition): Promise<NewestRecord> {
  const object = (await archive.listConfigurations()).at(-1);
  const sequence = Math.max(object?.sequence ?? 0, position.configuration ?? 0);
  const configuration =
    object?.sequence === sequence ? await archive.readConfiguration(object).catch(nullIfUnreadable) : null;
  return { archive, sequence, configuration, validUntilMs: performance.now() + CHECK_INTERVAL_MS };
}
