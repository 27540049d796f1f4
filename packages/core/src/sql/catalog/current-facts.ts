// A mutable holder for a database's latest catalog snapshot, so that the classifier can keep one reference while
// snapshots are replaced.

import type { FunctionCall } from '../statement/parsed-query.ts';
import type { SessionSideEffect } from '../statement/side-effects.ts';
import type { CatalogSnapshot } from './catalog-snapshot.ts';
import type { DatabaseFacts, RelationFacts } from './database-facts.ts';
import { NO_EFFECTS, type TransitiveEffects } from './dependency-closure.ts';

const CATALOG_NOT_LOADED: TransitiveEffects = {
  primaryReason: 'the catalogue has not been read yet',
  sideEffects: 'state',
};

/**
 * Answers lookups from the latest catalog snapshot. Until the first snapshot is loaded, all functions and relations are
 * unknown.
 */
export class CurrentDatabaseFacts implements DatabaseFacts {
  snapshot: CatalogSnapshot | null = null;

  function(call: FunctionCall): TransitiveEffects | null {
    return this.snapshot?.function(call) ?? null;
  }

  relation(schema: string | null, name: string): RelationFacts | null {
    return this.snapshot?.relation(schema, name) ?? null;
  }

  operator(name: string): TransitiveEffects {
    return this.snapshot?.operator(name) ?? NO_EFFECTS;
  }

  type(name: string): TransitiveEffects {
    return this.snapshot === null ? CATALOG_NOT_LOADED : this.snapshot.type(name);
  }

  field(name: string): TransitiveEffects {
    return this.snapshot?.field(name) ?? NO_EFFECTS;
  }

  source(source: string): TransitiveEffects {
    return this.snapshot?.source(source) ?? CATALOG_NOT_LOADED;
  }

  get implicitCasts(): TransitiveEffects {
    return this.snapshot?.implicitCasts ?? NO_EFFECTS;
  }

  get worstSideEffect(): SessionSideEffect {
    return this.snapshot?.worstSideEffect ?? 'state';
  }

  get ddlSideEffects(): SessionSideEffect {
    return this.snapshot?.ddlSideEffects ?? 'state';
  }
}
