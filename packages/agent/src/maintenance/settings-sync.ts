// Keeps the local postgresql.auto.conf and the cluster's settings in agreement. On the primary, a change of the file is
// an ALTER SYSTEM, and goes into the cluster state. On every member, the cluster's settings then go into the file. The
// file's other lines are left alone, so they apply to this member only.

import { join } from 'node:path';
import {
  type ClusterState,
  findAlterSystemChanges,
  listChangedSettings,
  type MemberId,
  type MemberReport,
  type SettingChanges,
  withSettingChanges,
} from '@understudy/core/cluster';
import { exists, readIfExists, watchDirectory, writeFileAtomically } from '@understudy/os';
import { type FSWatcher, rm, stat } from '@understudy/os/fs';
import { parseAutoConf, withAutoConfChanges } from '@understudy/postgres/config';
import type { PostgresServer } from '@understudy/postgres/instance';

const AUTO_CONF = 'postgresql.auto.conf';
/** After a failed write, for example on a full disk, the server can start with the old file for this long. */
const RETRY_MS = 5000;

interface SettingsSyncDeps {
  readonly member: MemberId;
  readonly server: PostgresServer;
  /** Returns the values that this member uses in place of the cluster's. */
  readonly overrides: () => SettingChanges;
  /** Reloads the server, whose files now have this version of the cluster's settings. */
  readonly reload: (settingsVersion: number) => void;
  readonly onFileChange: () => void;
  readonly onError: (error: Error) => void;
}

/** A new cluster state with the settings that ALTER SYSTEM has changed. */
export interface SettingsProposal {
  readonly nextState: ClusterState;
  readonly reason: string;
}

export class ClusterSettingsSync {
  readonly #deps: SettingsSyncDeps;
  /**
   * The file's text when it last agreed with the cluster state, or null unless this member was the primary then. A copy
   * on disk lets the next agent notice an ALTER SYSTEM that ran while there was no agent.
   */
  #baseline: string | null | undefined;
  #appliedVersion = 0;
  #isChecking = false;
  /** Identifies the settings of the latest state, together with the overrides. */
  #wantedVersion = '';
  /** The version that the file was last compared with, or null if the data directory has been replaced since. */
  #checkedVersion: string | null = null;
  /** The result of the last comparison, with the state that it is based on. */
  #proposal: (SettingsProposal & { readonly state: ClusterState }) | null = null;
  #isWriting = false;
  #retryAtMs = 0;
  #lastErrorMessage: string | null = null;
  #watch: { readonly pid: number; readonly watcher: FSWatcher | null } | null = null;
  /** The version of the file that the store last agreed with, and when it first and last did (monotonic clock). */
  #stored = { version: '', firstAtMs: 0, lastAtMs: 0, untilWallMs: 0 };

  constructor(deps: SettingsSyncDeps) {
    this.#deps = deps;
  }

  /** True while the file of a stopped server is checked or written. The server must not start meanwhile. */
  get delaysStart(): boolean {
    const isUnchecked = this.#isChecking && this.#checkedVersion !== this.#wantedVersion;
    return (isUnchecked || this.#isWriting) && this.#deps.server.pid === null;
  }

  get reportFields(): Pick<MemberReport, 'settingsStoredUntilMs'> {
    return { settingsStoredUntilMs: this.#stored.untilWallMs };
  }

  get #autoConfPath(): string {
    return join(this.#deps.server.spec.paths.dataDirectory, AUTO_CONF);
  }

  get #baselinePath(): string {
    return join(this.#deps.server.spec.paths.memberDirectory, 'synced.auto.conf');
  }

  /**
   * Call this in every iteration of the agent's loop. Returns the change that the cluster state needs, again and again
   * until it is made. Until then the file is not changed. The file is read and written in the background.
   */
  sync(state: ClusterState, { server, operation }: MemberReport): SettingsProposal | null {
    // A reload signal would end a postmaster that has not installed its signal handlers yet.
    if (operation?.kind === 'starting') return null;
    this.#watchFile();
    this.#wantedVersion = JSON.stringify([state.postgres?.version, this.#deps.overrides()]);
    if (server.kind === 'absent' || ['initdb', 'cloning', 'rewinding'].includes(operation?.kind ?? '')) {
      this.#checkedVersion = null;
      this.#proposal = null;
      this.#forgetBaseline().catch((error: Error) => this.#reportError(error));
    } else if (!this.#isChecking) void this.#check(state);
    return this.#proposal?.state === state ? this.#proposal : null;
  }

  async #check(state: ClusterState): Promise<void> {
    const version = this.#wantedVersion;
    this.#isChecking = true;
    const proposal = await this.#syncFileAndRecord(state).catch((error: Error) => {
      this.#reportError(error);
      if (this.#isWriting) this.#retryAtMs = performance.now() + RETRY_MS;
      return null;
    });
    const isNewProposal = proposal !== null && this.#proposal?.state !== state;
    if (isNewProposal || this.#isWriting || this.#checkedVersion !== this.#wantedVersion) this.#deps.onFileChange();
    this.#proposal = proposal && { ...proposal, state };
    this.#checkedVersion = version;
    this.#isChecking = false;
    this.#isWriting = false;
  }

  /**
   * A router reads the clock a little after its ALTER SYSTEM, and waits until a later time is reported. Each new time
   * makes the routers rebuild their topology, so the intervals double while the file stays the same.
   */
  async #syncFileAndRecord(state: ClusterState): Promise<SettingsProposal | null> {
    const [nowMs, untilWallMs] = [performance.now(), Date.now()];
    const proposal = await this.#syncFile(state);
    if (proposal !== null || state.rule?.primary !== this.#deps.member) return proposal;
    // ALTER SYSTEM replaces the file even if the text stays the same.
    const version = await stat(this.#autoConfPath).then(
      ({ ino, mtimeMs }) => `${ino} ${mtimeMs}`,
      () => 'absent',
    );
    const { firstAtMs, lastAtMs } = this.#stored;
    if (version !== this.#stored.version) this.#stored = { version, firstAtMs: nowMs, lastAtMs: nowMs, untilWallMs };
    else if (nowMs - lastAtMs >= lastAtMs - firstAtMs)
      this.#stored = { version, firstAtMs, lastAtMs: nowMs, untilWallMs };
    return null;
  }

  async #syncFile(state: ClusterState): Promise<SettingsProposal | null> {
    const isPrimary = state.rule?.primary === this.#deps.member;
    if (this.#baseline === undefined && isPrimary && (await exists(this.#baselinePath)))
      this.#baseline = await readIfExists(this.#baselinePath);
    const text = await readIfExists(this.#autoConfPath);
    // ALTER SYSTEM never leaves the file empty. A lost file must not reset the settings of all members.
    if (typeof this.#baseline === 'string' && text !== this.#baseline && text !== '') {
      const nextState = withSettingChanges(
        state,
        findAlterSystemChanges(parseAutoConf(this.#baseline), parseAutoConf(text)),
      );
      const names = listChangedSettings(state.postgres?.values ?? {}, nextState.postgres?.values ?? {});
      if (nextState !== state)
        return { nextState, reason: `ALTER SYSTEM changed ${names.join(', ')} for all members.` };
    }
    const { version = 0, values = {} } = state.postgres ?? {};
    const wanted = withAutoConfChanges(text, { ...values, ...this.#deps.overrides() });
    if (!isPrimary) await this.#forgetBaseline();
    if (wanted === text && version === this.#appliedVersion && (!isPrimary || text === this.#baseline)) return null;
    if (performance.now() < this.#retryAtMs) return null;
    this.#isWriting = true;
    await this.#write(text, wanted, version, isPrimary);
    return null;
  }

  async #write(text: string, wanted: string, version: number, isPrimary: boolean): Promise<void> {
    const { account } = this.#deps.server.spec;
    if (wanted !== text) await writeFileAtomically(account, this.#autoConfPath, wanted);
    if (wanted !== text || version !== this.#appliedVersion) this.#deps.reload(version);
    this.#appliedVersion = version;
    if (isPrimary) {
      this.#baseline = wanted;
      await writeFileAtomically(account, this.#baselinePath, wanted);
    }
    this.#lastErrorMessage = null;
  }

  async #forgetBaseline(): Promise<void> {
    if (this.#baseline === null) return;
    this.#baseline = null;
    await rm(this.#baselinePath, { force: true });
  }

  #reportError(error: Error): void {
    if (error.message !== this.#lastErrorMessage) this.#deps.onError(error);
    this.#lastErrorMessage = error.message;
  }

  /** The watch only shortens the time until the other members follow. A clone replaces the watched directory. */
  #watchFile(): void {
    const { pid, spec } = this.#deps.server;
    if (pid === (this.#watch?.pid ?? null)) return;
    this.#watch?.watcher?.close();
    this.#watch =
      pid === null ? null : { pid, watcher: watchAutoConf(spec.paths.dataDirectory, this.#deps.onFileChange) };
  }
}

/** Returns null if the system's limit on watches is reached. */
function watchAutoConf(directory: string, onChange: () => void): FSWatcher | null {
  return watchDirectory(directory, name => name === AUTO_CONF && onChange());
}
