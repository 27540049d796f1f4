// Runs the guided tour inside a single-machine cluster. The dashboard and `understudy demo` control it through the HTTP
// API.

import { UnderstudyError } from '@understudy/core/cluster';
import { asUnderstudyError, toErrorResponse } from '../api/errors.ts';
import type { ClusterFacade, TourController } from '../api/facade.ts';
import type { TourChapter, TourMeasurement, TourStatus } from '../api/types.ts';
import { BlogWorkload } from './blog-workload.ts';
import { CHAPTER_ACTIONS } from './chapter-actions.ts';
import { CHAPTER_IDS, CHAPTER_TEXTS, type ChapterId } from './chapter-texts.ts';

/** A chapter reports about a dozen measurements. The limit keeps a faulty chapter from exhausting memory. */
const MAX_MEASUREMENTS = 100;

interface ChapterRun {
  state: TourChapter['state'];
  findings: TourMeasurement[];
  conclusion: string | null;
  failure: TourChapter['failure'];
}

/** The guided tour of a running cluster: a small real workload, and chapters that the user plays one at a time. */
export class Tour implements TourController {
  readonly #facade: ClusterFacade;
  /**
   * Whether all members run on this machine (`here`) or not (`elsewhere`). The tour runs only with `here`, because
   * chapters kill servers.
   */
  readonly #memberLocation: 'here' | 'elsewhere';
  readonly #runs = new Map<ChapterId, ChapterRun>();
  #state: TourStatus['state'] = 'off';
  #blog: BlogWorkload | null = null;
  #isChapterPlaying = false;

  constructor(facade: ClusterFacade, memberLocation: 'here' | 'elsewhere') {
    this.#facade = facade;
    this.#memberLocation = memberLocation;
  }

  status(): TourStatus {
    return {
      state: this.#state,
      workload: this.#blog?.stats ?? null,
      chapters: CHAPTER_IDS.map(id => this.#describeChapter(id)),
    };
  }

  async start(): Promise<TourStatus> {
    if (this.#state === 'on') return this.status();
    if (this.#memberLocation === 'elsewhere') {
      const why = 'The tour kills servers, so it is played only on a cluster whose members all run on this machine.';
      throw new UnderstudyError('intent-refused', { why });
    }
    if (this.#state !== 'off') throw new UnderstudyError('intent-pending', { kind: 'start or end of the tour' });
    this.#state = 'starting';
    this.#runs.clear();
    try {
      this.#blog = await BlogWorkload.start(this.#facade.url('router'));
      this.#state = 'on';
    } catch (error) {
      this.#state = 'off';
      throw new UnderstudyError(
        'intent-refused',
        { why: `The blog's tables could not be created: ${(error as Error).message}.` },
        { cause: error },
      );
    }
    return this.status();
  }

  async play(id: string): Promise<TourChapter> {
    const chapter = CHAPTER_IDS.find(candidate => candidate === id);
    if (!chapter) throw new UnderstudyError('no-such-chapter', { id, chapters: CHAPTER_IDS.join(', ') });
    if (this.#isChapterPlaying) throw new UnderstudyError('intent-pending', { kind: 'chapter' });
    const run: ChapterRun = { state: 'running', findings: [], conclusion: null, failure: null };
    this.#isChapterPlaying = true;
    try {
      await this.start();
      this.#runs.set(chapter, run);
      const report = (label: string, value: string): void => {
        if (run.findings.length < MAX_MEASUREMENTS) run.findings.push({ label, value });
      };
      run.conclusion = await CHAPTER_ACTIONS[chapter]({ facade: this.#facade, report });
      run.state = 'done';
    } catch (error) {
      run.state = 'failed';
      const understudyError = asUnderstudyError(error);
      run.failure = toErrorResponse(understudyError).error;
      throw understudyError;
    } finally {
      this.#isChapterPlaying = false;
    }
    return this.#describeChapter(chapter);
  }

  async stop(): Promise<TourStatus> {
    if (this.#state === 'off') return this.status();
    if (this.#isChapterPlaying || this.#state !== 'on')
      throw new UnderstudyError('intent-pending', { kind: 'chapter' });
    this.#state = 'stopping';
    try {
      await this.#blog?.stop();
    } catch (error) {
      const why = `The tour is over, but its schema could not be dropped: ${(error as Error).message}.`;
      throw new UnderstudyError('intent-refused', { why }, { cause: error });
    } finally {
      this.#blog = null;
      this.#state = 'off';
    }
    return this.status();
  }

  #describeChapter(id: ChapterId): TourChapter {
    const text = CHAPTER_TEXTS.find(candidate => candidate.id === id)!;
    const run = this.#runs.get(id) ?? { state: 'ready', findings: [], conclusion: null, failure: null };
    return { ...text, ...run, findings: [...run.findings] };
  }
}
