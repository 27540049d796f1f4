// Keeps members on the same machine from sharing tablespace directories.

import { join } from 'node:path';
import { hasOpenFilesUnder } from '@understudy/os';
import { type FSWatcher, watch } from '@understudy/os/fs';
import {
  listLinkedTablespaces,
  type PostgresServer,
  relocateSharedTablespace,
  type Tablespace,
  type TablespaceRelocation,
} from '@understudy/postgres/instance';

/**
 * Gives a replica its own directory for a tablespace as soon as the replica has replayed CREATE TABLESPACE. Otherwise
 * the replica would write to the same files as a primary on the same machine. A file system watch is used because the
 * first table may be created within milliseconds.
 */
export class TablespaceWatcher {
  readonly #server: PostgresServer;
  readonly #onRelocated: (tablespace: Tablespace, outcome: TablespaceRelocation) => void;
  #watcher: FSWatcher | null = null;
  #queue: Promise<void> = Promise.resolve();

  constructor(server: PostgresServer, onRelocated: (tablespace: Tablespace, outcome: TablespaceRelocation) => void) {
    this.#server = server;
    this.#onRelocated = onRelocated;
  }

  /**
   * Must be called in every iteration of the agent's loop. Pass true if the server runs as a replica and shares its
   * machine with another member.
   */
  setEnabled(isEnabled: boolean): void {
    if (isEnabled === (this.#watcher !== null)) return;
    this.#watcher?.close();
    this.#watcher = null;
    if (!isEnabled) return;
    try {
      this.#watcher = watch(join(this.#server.spec.paths.dataDirectory, 'pg_tblspc'), () => this.#scheduleRelocation());
      this.#watcher.on('error', () => this.setEnabled(false));
    } catch {
      // The directory is being replaced. The next iteration tries again.
      return;
    }
    this.#scheduleRelocation();
  }

  #scheduleRelocation(): void {
    this.#queue = this.#queue.then(() => this.#relocateSharedTablespaces()).catch(() => undefined);
  }

  async #relocateSharedTablespaces(): Promise<void> {
    const { account, paths } = this.#server.spec;
    for (const tablespace of await listLinkedTablespaces(paths.dataDirectory)) {
      const outcome = await relocateSharedTablespace(account, paths, tablespace, location =>
        hasOpenFilesUnder(paths.dataDirectory, location),
      );
      if (outcome !== 'not-shared') this.#onRelocated(tablespace, outcome);
    }
  }
}
