// Decides whether a new copy of a replica's data has already been tried against a fault.

/** The last automatic replacement of a member's data. */
export interface LastRebuild {
  /** The evidence against the data that was replaced. */
  readonly symptom: string;
  /** True once the new copy has streamed WAL. */
  readonly hasWorked: boolean;
}

/**
 * Returns true if the last copy has never worked, or was made for the same symptom. WAL positions are ignored, because
 * each copy starts at another one. A different file, block or WAL segment makes a different symptom.
 */
export function isRepeatedFault(last: LastRebuild | null, symptom: string): boolean {
  const withoutLsns = (text: string): string => text.replace(/(?<![\w/])[0-9A-F]+\/[0-9A-F]+(?![\w/])/g, '');
  return last !== null && (!last.hasWorked || withoutLsns(last.symptom) === withoutLsns(symptom));
}
