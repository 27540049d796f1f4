// Holds the most recently loaded `CatalogSnapshot` of a database. The classifier keeps a reference to this holder, so
// the snapshot can be replaced whenever the catalog is reloaded.

import type { FunctionCall } from '../statement/parsed-query.ts';
import type { SideEffectLevel } from '../statement/side-effects.ts';
import type { CatalogSnapshot } from './catalog-snapshot.ts';
import type { CatalogLookup, RelationEffects } from './database-facts.ts';
import { NO_EFFECTS, type TransitiveEffects } from './dependency-closure.ts';
import type { OverloadContext } from './overloads.ts';

const CATALOG_NOT_LOADED: TransitiveEffects = {
  primaryReason: 'the catalogue has not been read yet',
  sideEffects: 'state',
};

/**
 * Answers lookups from the latest catalog snapshot. Until the first snapshot is loaded, all functions and relations are
 * unknown.
 */
export class LatestCatalogLookup implements CatalogLookup {
  snapshot: CatalogSnapshot | null = null;

  getFunctionEffects(call: FunctionCall, statement?: OverloadContext): TransitiveEffects | null {
    return this.snapshot?.getFunctionEffects(call, statement) ?? null;
  }

  getSideEffectsOfHelperCall(call: FunctionCall): SideEffectLevel | null {
    return this.snapshot?.getSideEffectsOfHelperCall(call) ?? null;
  }

  getRelationEffects(schema: string | null, name: string): RelationEffects | null {
    return this.snapshot?.getRelationEffects(schema, name) ?? null;
  }

  getOperatorEffects(name: string, statement?: OverloadContext): TransitiveEffects {
    return this.snapshot?.getOperatorEffects(name, statement) ?? NO_EFFECTS;
  }

  getTypeEffects(name: string): TransitiveEffects {
    return this.snapshot === null ? CATALOG_NOT_LOADED : this.snapshot.getTypeEffects(name);
  }

  getFieldEffects(name: string): TransitiveEffects {
    return this.snapshot?.getFieldEffects(name) ?? NO_EFFECTS;
  }

  getCodeBlockEffects(source: string): TransitiveEffects {
    return this.snapshot?.getCodeBlockEffects(source) ?? CATALOG_NOT_LOADED;
  }

  mayRewriteWrite(schema: string | null, name: string): boolean {
    return this.snapshot?.mayRewriteWrite(schema, name) ?? true;
  }

  getLookupKeys(schema: string | null, name: string): readonly (readonly string[])[] {
    return this.snapshot?.getLookupKeys(schema, name) ?? [];
  }

  withSearchPath(value: string): CatalogLookup | null {
    return this.snapshot?.withSearchPath(value) ?? null;
  }

  forAnyRole(): CatalogLookup {
    return this.snapshot?.forAnyRole() ?? this;
  }

  get implicitCastEffects(): TransitiveEffects {
    return this.snapshot?.implicitCastEffects ?? NO_EFFECTS;
  }

  get worstSideEffect(): SideEffectLevel {
    return this.snapshot?.worstSideEffect ?? 'state';
  }

  get hasEventTriggers(): boolean {
    return this.snapshot?.hasEventTriggers ?? true;
  }

  get ddlSideEffects(): SideEffectLevel {
    return this.snapshot?.ddlSideEffects ?? 'state';
  }
}
