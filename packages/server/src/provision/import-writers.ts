// Applies the takeover rule to the writers of the server that an import copies (the "source"). The watch begins with
// the operator's request, which says that the writers are stopped, so it runs beside the other checks of the cutover.

import { formatIsoTime } from '@understudy/core/cluster';
import { judgeTakeover } from '@understudy/core/failover';
import { describeOpenness, describeWriters } from '@understudy/core/import';
import type { Endpoint } from '@understudy/postgres/client';
import { readSourceOpenness, WriterWatch } from '@understudy/postgres/external';
import type { ImportCutoverRequest } from '../cluster-dir/import-cutover-file.ts';

/** Owns what one request for a cutover or a dry run has seen of the source's writers. No method rejects. */
export class CutoverWriters {
  readonly #source: Endpoint;
  readonly #request: ImportCutoverRequest;
  readonly #onNote: (note: string) => void;
  #watch: Promise<WriterWatch | Error | null>;
  readonly #markers: number[] = [];
  #markerAtMs: number | null = null;
  #openness: string | null = null;
  #hasWriters = false;

  constructor(source: Endpoint, request: ImportCutoverRequest, onNote: (note: string) => void) {
    this.#source = source;
    this.#request = request;
    this.#onNote = onNote;
    this.#watch = this.#begin();
  }

  /** The source's time of the last marker (Unix milliseconds), or null. */
  get markerAtMs(): number | null {
    return this.#markerAtMs;
  }

  addMarker({ xid, atMs }: { readonly xid: number; readonly atMs: number }): void {
    this.#markers.push(xid);
    this.#markerAtMs = atMs;
  }

  /** Call this before the last marker. `restarts` forgets the commits so far, which the import itself has stopped. */
  async prepare(restarts: boolean): Promise<void> {
    // A source that was a replica at the request may have been promoted since.
    if (restarts || !((await this.#watch) instanceof WriterWatch)) this.#watch = this.#begin();
    await this.#watch;
  }

  /**
   * Call this when the copy has the last marker. Returns the reason to refuse the cutover, which continues a sentence
   * that begins with the source's name, or null. A dry run only reports.
   */
  async check(): Promise<string | null> {
    if (this.#markerAtMs === null) return null;
    const { command, isDryRun } = this.#request;
    const watch = await this.#watch;
    const [writers, openness] = await Promise.all([
      watch instanceof WriterWatch ? watch.listWriters(this.#markers, isDryRun).catch(asError) : (watch ?? []),
      readSourceOpenness(this.#source).then(describeOpenness, () => null),
    ]);
    this.#openness = openness ?? 'It is unknown whether the old server still accepts writes. Shut it down';
    const isUnreadable = writers instanceof Error;
    const hasWriters = !isUnreadable && writers.length > 0;
    const verdict = judgeTakeover(
      { end: 'marker', hasWriters, isUnreadable },
      { acceptsSplit: isDryRun || command === 'force-switch' },
    );
    this.#hasWriters = hasWriters;
    if (verdict.kind === 'ready' && verdict.basis === 'marker') return null;
    const { facts, remedies } = isUnreadable
      ? { facts: `could not be checked for writers (${writers.message})`, remedies: 'remove the cause' }
      : describeWriters(writers);
    const finding = isUnreadable ? facts : `is still in use. During this command, it ${facts}`;
    if (verdict.kind === 'refused') return `${finding}: ${remedies}`;
    this.#onNote(`Warning: the old server ${finding}${isDryRun ? `. That would refuse a cutover: ${remedies}` : ''}`);
    return null;
  }

  /** Reports writes that were committed after `check`, when the cutover can no longer be refused. */
  async checkAgain(): Promise<void> {
    if (this.#markerAtMs === null || this.#hasWriters) return;
    const watch = await this.#watch;
    const writers = watch instanceof WriterWatch ? await watch.listCommits(this.#markers, false).catch(() => []) : [];
    this.#hasWriters = writers.length > 0;
    if (this.#hasWriters)
      this.#onNote(`Warning: the old server is still in use. Since the cutover, it ${describeWriters(writers).facts}`);
  }

  /** Says what the copy has, in sentences without the final period. `exception` begins with a comma, or is empty. */
  describeResult(address: string, exception: string): readonly string[] {
    const time = this.#markerAtMs === null ? 'the cutover' : formatIsoTime(this.#markerAtMs);
    const claim = this.#hasWriters
      ? `${address} is copied up to ${time}${exception}. Its later writes may be MISSING here`
      : `everything that was written to ${address} up to ${time} is here${exception}`;
    return this.#openness === null ? [claim] : [claim, this.#openness];
  }

  #begin(): Promise<WriterWatch | Error | null> {
    return WriterWatch.begin(this.#source, this.#request.ignored ?? []).catch(asError);
  }
}

const asError = (error: unknown): Error => error as Error;
