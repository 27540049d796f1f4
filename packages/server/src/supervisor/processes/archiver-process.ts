// Controls the archiver child process from its parent: starts the archiver, sends it the current primary and replicas,
// and receives its status.

import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import {
  type ArchiverOptions,
  type ArchiverTopology,
  HEARTBEAT_INTERVAL_MS,
  type MessageFromArchiver,
  type MessageToArchiver,
} from '@understudy/archive';
import type { ArchiveStatus } from '@understudy/core/archive';
import { parseArchiveAddress, redactArchiveAddress, type Store, type UnsavedEvent } from '@understudy/core/cluster';
import { type IpcLink, openChannel } from '@understudy/store';
import { markArchiveNonEmpty } from '../../provision/archive-config.ts';
import { SupervisedProcess, type SupervisedProcessOptions } from './supervised-process.ts';

/** How long the archiver gets at shutdown to upload the stopped primary's last WAL. */
const STOP_TIMEOUT_MS = 10_000;
const MAX_MISSED_HEARTBEATS = 12;

const UNKNOWN_CONTENTS = {
  oldestAtMs: null,
  newestAtMs: null,
  newestLsn: null,
  behindBytes: null,
  backups: 0,
  lastBackupAtMs: null,
  provenAtMs: null,
};

export interface ArchiverProcessOptions extends Pick<SupervisedProcessOptions, 'onObstacle'> {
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
  #options: ArchiverProcessOptions;
  readonly #child: SupervisedProcess;
  #topology: ArchiverTopology = { primary: null, replicas: [] };
  #controlChannel: IpcLink | null = null;
  #status: ArchiveStatus | null = null;
  #hasArchived = false;
  #missedHeartbeats = 0;
  readonly #watchdog = setInterval(() => this.#restartIfSilent(), HEARTBEAT_INTERVAL_MS).unref();

  constructor(options: ArchiverProcessOptions) {
    this.#options = options;
    this.#child = new SupervisedProcess({
      name: 'archiver',
      programPath: 'archive/main',
      logFile: join(options.logDirectory, 'archive.log'),
      onStart: link => this.#onStart(link),
      onObstacle: options.onObstacle,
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

  /** Stops the archiver if the options have changed. It is then restarted automatically, with the new ones. */
  setOptions(archiver: ArchiverOptions): void {
    const before = this.#options.archiver;
    if (isDeepStrictEqual(before, { ...archiver, isNewArchive: before.isNewArchive })) return;
    this.#options = { ...this.#options, archiver };
    if (before.location !== archiver.location) this.#hasArchived = false;
    this.#status = null;
    this.#controlChannel?.send({ kind: 'stop' } satisfies MessageToArchiver);
    this.#controlChannel = null;
  }

  async stop(): Promise<void> {
    clearInterval(this.#watchdog);
    this.#controlChannel?.send({ kind: 'stop' } satisfies MessageToArchiver);
    await this.#child.stop(STOP_TIMEOUT_MS);
  }

  /** Raises the alarm for an archiver that hangs or keeps crashing, whose last status would otherwise stay. */
  #restartIfSilent(): void {
    this.#missedHeartbeats += 1;
    if (this.#missedHeartbeats < MAX_MISSED_HEARTBEATS) return;
    this.#missedHeartbeats = 0;
    const { archiver, logDirectory } = this.#options;
    // An earlier release may have stored an address that is invalid now.
    const address = parseArchiveAddress(archiver.location);
    const why =
      address.kind === 'invalid'
        ? `backups.to ${address.reason}`
        : `the archiver does not respond and is restarted; see ${join(logDirectory, 'archive.log')}`;
    this.#status = {
      to: redactArchiveAddress(archiver.location).replace(/\?.*/s, ''),
      ...UNKNOWN_CONTENTS,
      ...this.#status,
      state: 'failing',
      why,
      alarm: 'archive-failing',
    };
    this.#child.kill();
  }

  #onStart(link: IpcLink): void {
    const control = openChannel(link, 'control');
    // The archive no longer counts as new if an earlier archiver process has already archived something.
    let isNewArchive = this.#options.archiver.isNewArchive && !this.#hasArchived;
    this.#controlChannel = control;
    control.onMessage(message => {
      const received = message as MessageFromArchiver;
      if (received.kind === 'event') {
        this.#options.onEvent(received.event);
        return;
      }
      if (control !== this.#controlChannel) return;
      this.#missedHeartbeats = 0;
      const { alarm, newestAtMs } = received.status;
      this.#hasArchived ||= newestAtMs !== null;
      // A restart of the archiver does not end an alarm. Only success does.
      if (!this.#status?.alarm || alarm || newestAtMs !== null) this.#status = received.status;
      if (!isNewArchive || received.status.newestAtMs === null) return;
      isNewArchive = false;
      markArchiveNonEmpty(this.#options.store, received.status).catch(() => {
        isNewArchive = true;
      });
    });
    control.send({
      kind: 'begin',
      options: { ...this.#options.archiver, isNewArchive },
      servers: this.#topology,
    } satisfies MessageToArchiver);
  }
}
