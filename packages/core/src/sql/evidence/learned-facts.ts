// A mutable holder for a database's latest catalog snapshot, so that the classifier can keep one reference while snapshots are replaced.

import type { DatabaseFacts, RelationFacts } from '../functions.ts';
import type { FunctionCall } from '../statement.ts';
import { HARMLESS, type Outcome } from './closure.ts';
import type { DatabaseEvidence } from './database-evidence.ts';
import type { Leftover } from '../leftover.ts';

const NOT_READ: Outcome = { harm: 'the catalogue has not been read yet', leaves: 'state' };

/** Answers lookups from the latest catalog snapshot. Until the first snapshot is loaded, all functions and relations are unknown. */
export class LearnedFacts implements DatabaseFacts {
  evidence: DatabaseEvidence | null = null;

  function(call: FunctionCall): Outcome | null {
    return this.evidence?.function(call) ?? null;
  }

  relation(schema: string | null, name: string): RelationFacts | null {
    return this.evidence?.relation(schema, name) ?? null;
  }

  operator(name: string): Outcome {
    return this.evidence?.operator(name) ?? HARMLESS;
  }

  type(name: string): Outcome {
    return this.evidence === null ? NOT_READ : this.evidence.type(name);
  }

  field(name: string): Outcome {
    return this.evidence?.field(name) ?? HARMLESS;
  }

  source(source: string): Outcome {
    return this.evidence?.source(source) ?? NOT_READ;
  }

  get everywhere(): Outcome {
    return this.evidence?.everywhere ?? HARMLESS;
  }

  get worstLeftover(): Leftover {
    return this.evidence?.worstLeftover ?? 'state';
  }

  get leftByDefining(): Leftover {
    return this.evidence?.leftByDefining ?? 'state';
  }
}
