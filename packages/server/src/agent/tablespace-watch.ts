// Keeps members on the same machine from sharing tablespace directories.

import { type FSWatcher, watch } from 'node:fs';
import { join } from 'node:path';
import {
  hasOpen,
  linkedTablespaces,
  type PostgresServer,
  type Separation,
  separateTablespace,
  type Tablespace,
} from '../postgres/index.ts';

/** Gives a replica its own directory for each tablespace as soon as it has replayed CREATE TABLESPACE. Otherwise it would write to the same files as a primary on the same machine. A file system watch is used because the first table may follow within milliseconds. */
export class TablespaceWatch {
  readonly #server: PostgresServer;
  readonly #onSeen: (tablespace: Tablespace, outcome: Separation) => void;
  #watcher: FSWatcher | null = null;
  #work: Promise<void> = Promise.resolve();

  constructor(server: PostgresServer, onSeen: (tablespace: Tablespace, outcome: Separation) => void) {
    this.#server = server;
    this.#onSeen = onSeen;
  }

  /** Must be called in every iteration of the agent's loop, with true if the server runs as a replica and shares its machine. */
  keep(isConcerned: boolean): void {
    if (isConcerned === (this.#watcher !== null)) return;
    this.#watcher?.close();
    this.#watcher = null;
    if (!isConcerned) return;
    try {
      this.#watcher = watch(join(this.#server.spec.paths.dataDirectory, 'pg_tblspc'), () => this.#look());
      this.#watcher.on('error', () => this.keep(false));
    } catch {
      // The directory is being replaced. The next iteration tries again.
      return;
    }
    this.#look();
  }

  #look(): void {
    this.#work = this.#work.then(() => this.#separate()).catch(() => undefined);
  }

  async #separate(): Promise<void> {
    const { account, paths } = this.#server.spec;
    for (const tablespace of await linkedTablespaces(paths.dataDirectory)) {
      const outcome = await separateTablespace(account, paths, tablespace, location => hasOpen(paths.dataDirectory, location));
      if (outcome !== 'own-already') this.#onSeen(tablespace, outcome);
    }
  }
}
