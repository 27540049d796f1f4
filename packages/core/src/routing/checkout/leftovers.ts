// Describes the state that clients have left on a pooled backend connection. `decideCheckout` compares that state with
// the next session that wants the connection.

/** Identifies a client session. Two sessions are the same only if they are the same object. */
export interface SessionIdentity {
  readonly hasEnded: boolean;
}

/** Stands for more than one session or search path, and is equal to none of them. */
export const SEVERAL: unique symbol = Symbol('several');

/** The state that earlier requests have left on a backend, apart from the settings that the router has applied. */
export interface ConnectionLeftovers {
  /** The session that sent the last request. Null if the connection is unused. */
  readonly lastSession: SessionIdentity | null;
  /** The session that sent all requests. Null if the connection is unused. */
  readonly onlySession: SessionIdentity | typeof SEVERAL | null;
  /**
   * The key of the search path under which all requests ran. Null if the connection is unused. PL/pgSQL resolves the
   * table type of a variable once for each backend, with the search path of the first caller.
   */
  readonly searchPathKey: string | typeof SEVERAL | null;
  /** The session whose values currval() and lastval() may return, or `MIXED_SESSIONS`. Null if none has drawn any. */
  readonly sequenceOwner: SessionIdentity | null;
  /**
   * The custom settings (such as `app.tenant`) that are defined. Once set, a name stays defined until the backend
   * exits, and reads as '' instead of NULL (add_placeholder_variable in src/backend/utils/misc/guc.c).
   */
  readonly customSettingNames: ReadonlySet<string>;
  /** True if user code may have changed settings that no query lists. Only RESET ALL reverts those. */
  readonly mayHaveUntrackedSettings: boolean;
  /** True if functions may hold cached plans that were made under other settings or another role. */
  readonly hasStalePlans: boolean;
  /** False only if no request has run since the connection was opened or a checkout discarded its plans. */
  readonly mayHavePlans: boolean;
}

export const NO_LEFTOVERS: ConnectionLeftovers = {
  lastSession: null,
  onlySession: null,
  searchPathKey: null,
  sequenceOwner: null,
  customSettingNames: new Set(),
  mayHaveUntrackedSettings: false,
  hasStalePlans: false,
  mayHavePlans: false,
};

/**
 * Every checkout reads these objects. With a spread, V8 11 would give each copy of a copy a hidden class of its own,
 * and look up each field in a hash table.
 */
function update(old: ConnectionLeftovers, changes: Partial<ConnectionLeftovers>): ConnectionLeftovers {
  return Object.assign({}, old, changes);
}

/** Returns the leftovers after `session` has sent a request under the search path with this key. */
export function withUse(
  leftovers: ConnectionLeftovers,
  session: SessionIdentity,
  searchPathKey: string,
): ConnectionLeftovers {
  const isRecorded = leftovers.lastSession === session && leftovers.mayHavePlans;
  if (
    isRecorded &&
    leftovers.searchPathKey === searchPathKey &&
    (leftovers.onlySession === session || leftovers.onlySession === SEVERAL)
  )
    return leftovers;
  return update(leftovers, {
    lastSession: session,
    mayHavePlans: true,
    onlySession: (leftovers.onlySession ?? session) === session ? session : SEVERAL,
    searchPathKey: (leftovers.searchPathKey ?? searchPathKey) === searchPathKey ? searchPathKey : SEVERAL,
  });
}

/** Owns sequence values that no session may read, because they may not all be its own. */
export const MIXED_SESSIONS: SessionIdentity = { hasEnded: false };
const ENDED_SESSION: SessionIdentity = { hasEnded: true };

/** The fields that say whose settings and plans, and whose sequence values, a backend holds. */
export type OwnerField = 'lastSession' | 'sequenceOwner';

/** Returns the leftovers with `session` replaced in this field by a session that has ended. */
function withoutOwner(
  leftovers: ConnectionLeftovers,
  field: OwnerField,
  session: SessionIdentity,
): ConnectionLeftovers {
  return leftovers[field] === session ? update(leftovers, { [field]: ENDED_SESSION }) : leftovers;
}

/** Returns the leftovers after these settings were set. Names without a dot are built in, and leave nothing. */
export function withSettingNames(leftovers: ConnectionLeftovers, names: Iterable<string>): ConnectionLeftovers {
  const customNames = [...names].filter(name => name.includes('.') && !leftovers.customSettingNames.has(name));
  if (customNames.length === 0) return leftovers;
  return update(leftovers, { customSettingNames: new Set([...leftovers.customSettingNames, ...customNames]) });
}

/** Something that has happened on a backend and changes its leftovers. */
export type LeftoverEvent =
  | { readonly kind: 'used'; readonly session: SessionIdentity; readonly searchPathKey: string }
  | { readonly kind: 'settings-defined'; readonly names: Iterable<string> }
  | { readonly kind: 'setting-found-undefined'; readonly name: string }
  | { readonly kind: 'disowned'; readonly session: SessionIdentity; readonly field: OwnerField }
  | { readonly kind: 'sequences-used'; readonly session: SessionIdentity }
  /** A checkout has run the `ResetStep` of this name for `session`. */
  | { readonly kind: 'reset-settings' | 'discard-plans' | 'discard-sequences'; readonly session: SessionIdentity }
  | {
      readonly kind:
        | 'untracked-code-ran'
        | 'search-path-changed'
        | 'plans-became-stale'
        | 'stale-plans-discarded'
        | 'all-discarded';
    };

/** Returns the leftovers after the event. */
export function applyLeftoverEvent(leftovers: ConnectionLeftovers, event: LeftoverEvent): ConnectionLeftovers {
  switch (event.kind) {
    case 'used':
      return withUse(leftovers, event.session, event.searchPathKey);
    case 'settings-defined':
      return withSettingNames(leftovers, event.names);
    case 'setting-found-undefined':
      return update(leftovers, {
        customSettingNames: new Set([...leftovers.customSettingNames].filter(name => name !== event.name)),
      });
    case 'disowned':
      return withoutOwner(leftovers, event.field, event.session);
    case 'sequences-used':
      if (leftovers.sequenceOwner === event.session) return leftovers;
      return update(leftovers, { sequenceOwner: leftovers.sequenceOwner === null ? event.session : MIXED_SESSIONS });
    case 'discard-sequences':
      return update(leftovers, { sequenceOwner: event.session });
    case 'reset-settings':
      return update(leftovers, { hasStalePlans: false, mayHaveUntrackedSettings: false, lastSession: event.session });
    case 'discard-plans':
      return update(leftovers, { hasStalePlans: false, mayHavePlans: false, lastSession: event.session });
    case 'search-path-changed':
      return update(leftovers, { searchPathKey: SEVERAL });
    case 'untracked-code-ran':
      return update(leftovers, { mayHaveUntrackedSettings: true });
    case 'plans-became-stale':
      return update(leftovers, { hasStalePlans: true });
    case 'stale-plans-discarded':
      return update(leftovers, { hasStalePlans: false });
    case 'all-discarded':
      return update(leftovers, { mayHaveUntrackedSettings: false });
  }
}
