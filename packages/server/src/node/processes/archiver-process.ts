// Controls the archiver child process from its parent: starts the archiver, sends it the current primary and replicas,
// and receives its status.

import { join } from 'node:path';
import type { ArchiveStatus } from '@understudy/core/archive';
import type { Store, UnsavedEvent } from '@understudy/core/cluster';
import type {
  ArchiverOptions,
  ArchiverTopology,
  MessageFromArchiver,
  MessageToArchiver,
} from '../../archive/messages.ts';
import { markArchiveNonEmpty } from '../../provision/archive-config.ts';
import { type IpcLink, openChannel } from '../../store/link.ts';
import { SupervisedProcess } from './supervised-process.ts';

/** How long the archiver gets at shutdown to upload the stopped primary's last WAL. */
const STOP_TIMEOUT_MS = 10_000;

export interface ArchiverProcessOptions {
  readonly archiver: ArchiverOptions;
  readonly logDirectory: string;
  readonly onEvent: (event: UnsavedEvent) => void;
  readonly store: Store;
}

/**
 * Runs the archiver in a separate process, so that an unresponsive disk or bucket blocks neither the store nor an
 * agent.
 */
export class ArchiverProcess {
  readonly #options: ArchiverProcessOptions;
  readonly #child: SupervisedProcess;
  #topology: ArchiverTopology = { primary: null, replicas: [] };
  #credentials: ArchiverOptions['credentials'];
  #controlChannel: IpcLink | null = null;
  #status: ArchiveStatus | null = null;

  constructor(options: ArchiverProcessOptions) {
    this.#options = options;
    this.#credentials = options.archiver.credentials;
    this.#child = new SupervisedProcess({
      name: 'archiver',
      programPath: 'archive/main',
      logFile: join(options.logDirectory, 'archive.log'),
      onStart: link => this.#onStart(link),
      // Nothing to do: `SupervisedProcess` restarts the archiver, which resumes its work. Repeated failures show up in
      // the archive status.
      onExit: () => undefined,
    });
  }

  /** Null until the archiver has sent its first status. */
  get status(): ArchiveStatus | null {
    return this.#status;
  }

  /** Sends the archiver the current servers, if they have changed. */
  setServers(servers: ArchiverTopology): void {
    if (JSON.stringify(servers) === JSON.stringify(this.#topology)) return;
    this.#topology = servers;
    this.#controlChannel?.send({ kind: 'servers', servers } satisfies MessageToArchiver);
  }

  /**
   * Stops the archiver process if the replication password has changed. The process is then restarted automatically
   * with the new credentials.
   */
  setCredentials(credentials: ArchiverOptions['credentials']): void {
    if (credentials.replication === this.#credentials.replication) return;
    this.#credentials = credentials;
    this.#controlChannel?.send({ kind: 'stop' } satisfies MessageToArchiver);
  }

  async stop(): Promise<void> {
    this.#controlChannel?.send({ kind: 'stop' } satisfies MessageToArchiver);
    await this.#child.stop(STOP_TIMEOUT_MS);
  }

  #onStart(link: IpcLink): void {
    const control = openChannel(link, 'control');
    // The archive no longer counts as new if an earlier archiver process has already archived something.
    let isNewArchive = this.#options.archiver.isNewArchive && this.#status?.newestAtMs == null;
    this.#controlChannel = control;
    control.onMessage(message => {
      const received = message as MessageFromArchiver;
      if (received.kind === 'event') {
        this.#options.onEvent(received.event);
        return;
      }
      this.#status = received.status;
      if (!isNewArchive || received.status.newestAtMs === null) return;
      isNewArchive = false;
      markArchiveNonEmpty(this.#options.store, received.status).catch(() => {
        isNewArchive = true;
      });
    });
    control.send({
      kind: 'begin',
      options: { ...this.#options.archiver, credentials: this.#credentials, isNewArchive },
      servers: this.#topology,
    } satisfies MessageToArchiver);
  }
}
