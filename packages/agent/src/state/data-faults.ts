// Collects the evidence for which a replica's data may be replaced, and remembers what the last copy was meant to cure.

import { join } from 'node:path';
import { type MemberReport, objectShape, parseJsonWithShape } from '@understudy/core/cluster';
import { isRepeatedFault, type LastRebuild, type LocalAgentState } from '@understudy/core/failover';
import { errnoOf, writeFileAtomically } from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import {
  findDataFault,
  findStreamingError,
  isWalRemovedError,
  type PostgresServer,
  readLogFromOffset,
  readWrongCopyMark,
  type ServerObservation,
} from '@understudy/postgres/instance';

const CHECK_INTERVAL_MS = 1000;
/** A walreceiver that still fails logs its next error within this time. */
const ERROR_EXPIRY_MS = 15_000;

/** The evidence against the data of one member. The record of the last copy is on disk, so it survives restarts. */
export class DataFaultTracker {
  readonly #server: PostgresServer;
  readonly #streamingTimeoutMs: number;
  #lastRebuild: LastRebuild | null = null;
  /** The fault that the log gave for the last exit, and the number of consecutive exits for such a fault. */
  #exits: { readonly symptom: string; readonly count: number } | null = null;
  #streamingError: { readonly message: string; readonly sinceMs: number; readonly lastAtMs: number } | null = null;
  #missingWal: string | null = null;
  #wrongCopy: string | null = null;
  #lastCheck: { readonly receiverPid: number | null; readonly logOffset: number | null } | null = null;
  #checkDueAtMs = 0;

  /** @param streamingTimeoutMs Errors of the walreceiver count once they have lasted this long. */
  constructor(server: PostgresServer, streamingTimeoutMs: number) {
    this.#server = server;
    this.#streamingTimeoutMs = streamingTimeoutMs;
  }

  get #path(): string {
    return join(this.#server.spec.paths.memberDirectory, 'last-rebuild.json');
  }

  /** Reads the record of the last copy. A missing or unreadable record only allows one more copy. */
  async load(): Promise<void> {
    await this.readWrongCopy();
    this.#lastRebuild = await readFile(this.#path, 'utf8')
      .then(text => parseJsonWithShape<LastRebuild>(text, objectShape({ symptom: 'string', hasWorked: 'boolean' })))
      .catch(() => null);
  }

  /** Call this after each start of the server. */
  async readWrongCopy(): Promise<void> {
    // An unreadable data directory has alarms of its own.
    this.#wrongCopy = await readWrongCopyMark(this.#server.spec.paths.dataDirectory).catch(() => this.#wrongCopy);
  }

  get reportFields(): Pick<MemberReport, 'wrongCopy' | 'isDamaged'> {
    return this.#wrongCopy === null ? {} : { wrongCopy: this.#wrongCopy, isDamaged: true };
  }

  /** Returns the input for decisions. `corruption` is what the checks of the running server have found, or null. */
  snapshot(corruption: string | null): Pick<LocalAgentState, 'dataFault' | 'streamingError'> {
    const error = this.#streamingError;
    const streamingError =
      error !== null && error.lastAtMs - error.sinceMs >= this.#streamingTimeoutMs ? error.message : null;
    const symptom =
      this.#wrongCopy ??
      corruption ??
      this.#missingWal ??
      (this.#exits !== null && this.#exits.count >= 2 ? this.#exits.symptom : null) ??
      (streamingError !== null && isWalRemovedError(streamingError) ? streamingError : null);
    const dataFault = symptom === null ? null : { symptom, isRepeated: isRepeatedFault(this.#lastRebuild, symptom) };
    return { dataFault, streamingError };
  }

  /** Records an exit that Understudy did not cause, with the end of that postmaster's log. */
  recordExit(log: string): void {
    this.#recordSymptom(findDataFault(log));
  }

  /** Records a start that failed before PostgreSQL ran. Only a file that cannot be parsed counts against the data. */
  recordFailedStart(error: Error): void {
    if (errnoOf(error) === 'data-directory-corrupt' && error.cause instanceof RangeError)
      this.#recordSymptom(error.message);
  }

  #recordSymptom(symptom: string | null): void {
    this.#exits = symptom === null ? null : { symptom, count: (this.#exits?.count ?? 0) + 1 };
  }

  /** Records that the data was moved away, to be replaced. Throws file system errors. */
  async recordDiscardedData(symptom: string | undefined): Promise<void> {
    this.#exits = null;
    this.#missingWal = null;
    this.#wrongCopy = null;
    this.#streamingError = null;
    this.#lastCheck = null;
    if (symptom !== undefined) await this.#save({ symptom, hasWorked: false });
  }

  /**
   * Checks whether the server works, and reads the walreceiver's errors if it does not. Call this in every iteration of
   * the agent's loop. `hasUpstream` is false unless the server should be streaming from one that runs.
   */
  async checkIfDue(observation: ServerObservation | null, hasUpstream: boolean, nowMs: number): Promise<void> {
    if (!hasUpstream) {
      this.#streamingError = null;
      this.#lastCheck = null;
    }
    if (nowMs < this.#checkDueAtMs) return;
    this.#checkDueAtMs = Number.POSITIVE_INFINITY;
    try {
      if (this.#wrongCopy !== null) await this.readWrongCopy();
      this.#missingWal = observation === null ? await this.#server.findMissingWal() : null;
      if (observation?.kind === 'primary') await this.#recordWorking();
      else if (hasUpstream)
        await this.#checkStreaming(observation?.receiver?.streaming ? observation.source : null, nowMs);
    } finally {
      this.#checkDueAtMs = nowMs + CHECK_INTERVAL_MS;
    }
  }

  async #checkStreaming(receiver: { readonly pid: number } | null, nowMs: number): Promise<void> {
    const receiverPid = receiver?.pid ?? null;
    // A walreceiver that is about to fail also shows as streaming, so one observation proves nothing.
    if (receiverPid !== null && receiverPid === this.#lastCheck?.receiverPid) {
      this.#lastCheck = { receiverPid, logOffset: null };
      return await this.#recordWorking();
    }
    const { logFile } = this.#server.spec.paths;
    const { text, endOffset } = await readLogFromOffset(logFile, this.#lastCheck?.logOffset ?? null);
    this.#lastCheck = { receiverPid, logOffset: endOffset };
    const message = findStreamingError(text);
    const previous = this.#streamingError;
    if (message === null) {
      // A replica that accepts no connections shows its success only by the end of the errors.
      if (previous !== null && nowMs - previous.lastAtMs > ERROR_EXPIRY_MS) this.#streamingError = null;
      return;
    }
    const isSameKind = previous !== null && isWalRemovedError(previous.message) === isWalRemovedError(message);
    this.#streamingError = { message, sinceMs: isSameKind ? previous.sinceMs : nowMs, lastAtMs: nowMs };
  }

  async #recordWorking(): Promise<void> {
    this.#exits = null;
    this.#streamingError = null;
    if (this.#lastRebuild?.hasWorked === false) await this.#save({ ...this.#lastRebuild, hasWorked: true });
  }

  async #save(lastRebuild: LastRebuild): Promise<void> {
    this.#lastRebuild = lastRebuild;
    await writeFileAtomically(null, this.#path, `${JSON.stringify(lastRebuild)}\n`);
  }
}
