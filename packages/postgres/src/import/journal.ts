// Lets an import that follows its source continue in another process.

/** The caller of an import keeps its progress. A value may contain whatever `structuredClone` accepts. */
export interface ImportJournal<Progress extends ImportProgress> {
  /** The progress that an earlier import has saved last, or null. */
  readonly saved: Progress | null;
  /** Resolves when the value would survive a power cut. */
  readonly save: (progress: Progress) => Promise<void>;
}

export interface ImportProgress {
  /** Null while the copy follows. Once it is set, the copy cannot follow again, and can finish without the source. */
  readonly cutover: object | null;
}
