// A database's cached catalog as the sessions of one role use it. All roles share one `CatalogPoller`, which documents
// the methods that are passed on to it.

import { type CatalogCoverage, CatalogSnapshot, LatestCatalogLookup, type SchemaChange } from '@understudy/sql';
import { type CatalogPoller, type LoadGoal } from './catalog-poller.ts';

const NO_SETTINGS: ReadonlySet<string> = new Set();

export class CatalogCache {
  /** Answers the SQL classifier's questions about functions, relations and other objects from the current snapshot. */
  readonly lookup: LatestCatalogLookup = new LatestCatalogLookup();
  hasUnknownLibrary = false;
  readonly #poller: CatalogPoller;
  readonly #roleName: string | null;

  /** @param roleName Null if the cache serves several roles. */
  constructor(poller: CatalogPoller, roleName: string | null) {
    this.#poller = poller;
    this.#roleName = roleName;
    this.renewSnapshot();
  }

  /** Call this whenever the poller's copy of the catalog has changed. */
  renewSnapshot(): void {
    const { graph, hasUnknownLibrary } = this.#poller;
    this.hasUnknownLibrary = hasUnknownLibrary;
    this.lookup.snapshot = graph === null ? null : new CatalogSnapshot(graph, this.#roleName);
  }

  /** Names of the custom settings that the database's functions set. */
  get customSettingNames(): ReadonlySet<string> {
    return this.lookup.snapshot?.customSettingNames ?? NO_SETTINGS;
  }

  get coverage(): CatalogCoverage | null {
    return this.#poller.coverage;
  }

  get isStale(): boolean {
    return this.#poller.isStale;
  }

  get mayLackStatefulCode(): boolean {
    return this.#poller.mayLackStatefulCode;
  }

  get hasPostponedPoll(): boolean {
    return this.#poller.hasPostponedPoll;
  }

  get isAwaited(): boolean {
    return this.#poller.isAwaited;
  }

  get isUnavailable(): boolean {
    return this.#poller.isUnavailable;
  }

  hasCodeAsOf(atMs: number, missingNames: readonly string[]): boolean {
    return this.#poller.hasCodeAsOf(atMs, missingNames);
  }

  recordChangeCount(count: string | null, change: SchemaChange): boolean {
    return this.#poller.recordChangeCount(count, change);
  }

  recordPreloadedLibraries(names: readonly string[]): void {
    this.#poller.recordPreloadedLibraries(names);
  }

  endPostponement(): void {
    this.#poller.endPostponement();
  }

  keepPolling(): void {
    this.#poller.keepPolling();
  }

  recordUse(unknownNames: readonly string[]): boolean {
    return this.#poller.recordUse(unknownNames);
  }

  confirmChangesUntil(atMs: number): boolean {
    return this.#poller.confirmChangesUntil(atMs);
  }

  recordDefinitionsBy(xids: readonly number[]): void {
    this.#poller.recordDefinitionsBy(xids);
  }

  invalidate(): void {
    this.#poller.invalidate();
  }

  areKnownMissing(names: readonly string[]): boolean {
    return this.#poller.areKnownMissing(names);
  }

  getReadWaitMs(freshWaitMs: number): number {
    return this.#poller.getReadWaitMs(freshWaitMs);
  }

  waitForLoad(timeoutMs: number, goal?: LoadGoal): Promise<void> {
    return this.#poller.waitForLoad(timeoutMs, goal);
  }
}
