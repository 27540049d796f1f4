// The parent's handle on the archiver process: starts it, sends it the current servers and receives its status.

import { join } from 'node:path';
import type { ArchiveStatus } from '@understudy/core/archive';
import type { EventDraft, Store } from '@understudy/core/cluster';
import type { ArchivedServers, ArchiverOptions, FromArchiver, ToArchiver } from '../archive/messages.ts';
import { channel, type Link } from '../store/link.ts';
import { noteBegun } from './archive.ts';
import { Child } from './child.ts';

/** How long the last WAL of a stopped primary gets to reach the archive. */
const STOP_DEADLINE_MS = 10_000;

export interface ArchiverProcessOptions {
  readonly archiver: ArchiverOptions;
  readonly logDirectory: string;
  readonly onEvent: (event: EventDraft) => void;
  readonly store: Store;
}

/** Runs the archiver in a separate process, so that an unresponsive disk or bucket blocks neither the store nor an agent. */
export class ArchiverProcess {
  readonly #options: ArchiverProcessOptions;
  readonly #child: Child;
  #servers: ArchivedServers = { primary: null, replicas: [] };
  #credentials: ArchiverOptions['credentials'];
  #control: Link | null = null;
  #status: ArchiveStatus | null = null;

  constructor(options: ArchiverProcessOptions) {
    this.#options = options;
    this.#credentials = options.archiver.credentials;
    this.#child = new Child({
      name: 'archiver',
      entry: 'archive/main',
      logFile: join(options.logDirectory, 'archive.log'),
      onStart: link => this.#begin(link),
      // The archiver is restarted and resumes. If it keeps failing, its status shows that.
      onExit: () => undefined,
    });
  }

  /** Null until the archiver has sent its first status. */
  get status(): ArchiveStatus | null {
    return this.#status;
  }

  /** Sends the archiver the current servers, if they have changed. */
  use(servers: ArchivedServers): void {
    if (JSON.stringify(servers) === JSON.stringify(this.#servers)) return;
    this.#servers = servers;
    this.#control?.send({ kind: 'servers', servers } satisfies ToArchiver);
  }

  /** If the replication password changed, stops the process. Its replacement resumes with the new credentials. */
  useCredentials(credentials: ArchiverOptions['credentials']): void {
    if (credentials.replication === this.#credentials.replication) return;
    this.#credentials = credentials;
    this.#control?.send({ kind: 'stop' } satisfies ToArchiver);
  }

  async stop(): Promise<void> {
    this.#control?.send({ kind: 'stop' } satisfies ToArchiver);
    await this.#child.stop(STOP_DEADLINE_MS);
  }

  #begin(link: Link): void {
    const control = channel(link, 'control');
    // An earlier incarnation of the process may already have archived something.
    let isNew = this.#options.archiver.isNew && this.#status?.newestAtMs == null;
    this.#control = control;
    control.onMessage(message => {
      const said = message as FromArchiver;
      if (said.kind === 'event') {
        this.#options.onEvent(said.event);
        return;
      }
      this.#status = said.status;
      if (!isNew || said.status.newestAtMs === null) return;
      isNew = false;
      noteBegun(this.#options.store, said.status).catch(() => {
        isNew = true;
      });
    });
    control.send({
      kind: 'begin',
      options: { ...this.#options.archiver, credentials: this.#credentials, isNew },
      servers: this.#servers,
    } satisfies ToArchiver);
  }
}
