// The table of checkout decisions. Each row changes a few facts of a plain read on an unused connection.

import { describe, expect, it } from 'vitest';
import {
  type CheckoutCatalog,
  type CheckoutConnection,
  type CheckoutDecision,
  type CheckoutRequest,
  type CheckoutSession,
  type CheckoutSettings,
  type ConnectionLeftovers,
  decideCheckout,
  NO_LEFTOVERS,
  SEVERAL,
  withSettingNames,
  withUse,
} from '../../src/routing/index.ts';

const [self, other, ended] = [{ hasEnded: false }, { hasEnded: false }, { hasEnded: true }];
const DEFAULTS: CheckoutSettings = { values: new Map(), signature: '', searchPathKey: 'public' };
const TENANT: CheckoutSettings = { ...DEFAULTS, values: new Map([['app.tenant', '1']]), signature: 'tenant' };
const tenantName = new Set(['app.tenant']);

interface Facts {
  readonly connection?: Partial<CheckoutConnection>;
  readonly left?: Partial<ConnectionLeftovers>;
  readonly session?: Partial<CheckoutSession>;
  readonly request?: Partial<CheckoutRequest>;
  readonly catalog?: Partial<CheckoutCatalog> | null;
}

function decide({ connection, left, session, request, catalog }: Facts): CheckoutDecision {
  return decideCheckout(
    {
      role: 'primary',
      isNew: false,
      appliedSettings: DEFAULTS,
      leftovers: { ...NO_LEFTOVERS, ...left },
      pool: { keepsSequenceCaches: false },
      ...connection,
    },
    {
      identity: self,
      settings: DEFAULTS,
      customSettingNames: new Set(),
      isPinned: false,
      status: 'I',
      hasBackendTransaction: false,
      canRestartTransaction: false,
      ...session,
    },
    {
      runsQueries: true,
      mayWrite: false,
      isComplete: true,
      runsUnknownSql: false,
      readsSequenceState: false,
      readsSettings: false,
      keepsConnection: false,
      mayChangeSearchPath: false,
      setsSearchPath: false,
      usesAmbiguousDeclarations: false,
      createsFirstTemporaryObject: false,
      definedSettingNames: [],
      isSetup: false,
      allowsEarlierStatement: true,
      ...request,
    },
    catalog === null
      ? null
      : {
          readsSettings: false,
          readsSequenceState: false,
          hasSessionDependentPlans: false,
          hasAmbiguousDeclarations: false,
          ...catalog,
        },
  );
}

const USE: CheckoutDecision = { kind: 'use' };
const reset = (kind: 'reset-settings' | 'apply-settings' | 'discard-plans'): CheckoutDecision => ({
  kind: 'reset',
  step: { kind },
});
const discardSequences = (isRead: boolean): CheckoutDecision => ({
  kind: 'reset',
  step: { kind: 'discard-sequences', isRead },
});
const inTransaction = { status: 'T', hasBackendTransaction: true } as const;

function table(subject: string, base: Facts, rows: readonly (readonly [string, Facts, CheckoutDecision])[]): void {
  describe(subject, () => {
    it.each(rows)('%s', (_name, facts, expected) => {
      const merged = {
        connection: { ...base.connection, ...facts.connection },
        left: { ...base.left, ...facts.left },
        session: { ...base.session, ...facts.session },
        request: { ...base.request, ...facts.request },
        catalog: facts.catalog === null ? null : { ...base.catalog, ...facts.catalog },
      };
      expect(decide(merged)).toEqual(expected);
    });
  });
}

table('an unused connection', {}, [
  ['is used as it is', {}, USE],
  ['is used as it is before the catalog is known', { catalog: null }, USE],
  ["gets the session's settings", { session: { settings: TENANT } }, reset('apply-settings')],
  ['needs nothing for a request that may do anything', { request: { runsUnknownSql: true } }, USE],
]);

table("after another client's request", { left: { lastSession: other } }, [
  ['a harmless read leaves nothing to reset', {}, USE],
  ['its settings are replaced', { connection: { appliedSettings: TENANT } }, reset('apply-settings')],
  ['equal settings are kept', { connection: { appliedSettings: TENANT }, session: { settings: { ...TENANT } } }, USE],
  [
    'settings that its code may have changed are reset',
    { left: { mayHaveUntrackedSettings: true } },
    reset('reset-settings'),
  ],
  [
    'the reset comes before the new settings',
    { left: { mayHaveUntrackedSettings: true }, session: { settings: TENANT } },
    reset('reset-settings'),
  ],
  [
    'a replica is reset like the primary',
    { left: { mayHaveUntrackedSettings: true }, connection: { role: 'replica' } },
    reset('reset-settings'),
  ],
  ['its stale plans are discarded', { left: { hasStalePlans: true } }, reset('discard-plans')],
  [
    'plans are discarded if functions embed session values',
    { catalog: { hasSessionDependentPlans: true } },
    reset('discard-plans'),
  ],
  ['plans are discarded before the catalog is known', { catalog: null }, reset('discard-plans')],
]);

table(
  "after the session's own request",
  { left: { lastSession: self, mayHaveUntrackedSettings: true, hasStalePlans: true } },
  [
    ['its settings and plans are kept', { catalog: { hasSessionDependentPlans: true } }, USE],
    ['nothing is applied inside its transaction', { session: { ...inTransaction, settings: TENANT } }, USE],
  ],
);

const ROW_TYPES: CheckoutDecision = { kind: 'replace', leftover: 'row-types' };
table(
  'row types that were resolved under another search path',
  {
    left: { lastSession: other, onlySession: other, searchPathKey: 'tenant' },
    catalog: { hasAmbiguousDeclarations: true },
  },
  [
    ['need a new connection', {}, ROW_TYPES],
    ['need one on a replica too', { connection: { role: 'replica' } }, ROW_TYPES],
    ['need one before the catalog is known', { catalog: null }, ROW_TYPES],
    ['need one after several paths', { left: { searchPathKey: SEVERAL } }, ROW_TYPES],
    ['need one before any reset is spent on the old one', { left: { mayHaveUntrackedSettings: true } }, ROW_TYPES],
    ['do not matter if every name has one meaning', { catalog: { hasAmbiguousDeclarations: false } }, USE],
    ['do not exist under the same path', { left: { searchPathKey: 'public' } }, USE],
    ["are kept if they are the session's own", { left: { lastSession: self, onlySession: self } }, USE],
    ['may arise in a transaction', { left: { searchPathKey: 'public' }, session: { status: 'T' } }, ROW_TYPES],
    [
      'may arise in one request',
      { left: { searchPathKey: 'public' }, request: { mayChangeSearchPath: true } },
      ROW_TYPES,
    ],
    [
      'may arise from a SET before the catalog is known',
      { left: { searchPathKey: 'public' }, request: { setsSearchPath: true }, catalog: null },
      ROW_TYPES,
    ],
    [
      'are refused if the connection cannot be replaced',
      { session: inTransaction, request: { usesAmbiguousDeclarations: true } },
      { kind: 'refuse', leftover: 'row-types' },
    ],
    ['never replace a new connection', { connection: { isNew: true } }, USE],
    ['never replace the connection of an open transaction', { session: inTransaction }, USE],
    ['never replace the connection of a pinned session', { session: { isPinned: true } }, USE],
    [
      'replace the replica connection of a pinned session',
      { session: { isPinned: true }, connection: { role: 'replica' } },
      ROW_TYPES,
    ],
  ],
);

const CUSTOM_SETTINGS: CheckoutDecision = { kind: 'replace', leftover: 'custom-settings' };
table("another client's custom setting", { left: { customSettingNames: tenantName } }, [
  ['is invisible to a plain read', {}, USE],
  ['is hidden from current_setting()', { request: { readsSettings: true } }, CUSTOM_SETTINGS],
  ['is hidden from unknown SQL', { request: { runsUnknownSql: true } }, CUSTOM_SETTINGS],
  ['is hidden before a transaction begins', { request: { keepsConnection: true } }, CUSTOM_SETTINGS],
  ['is hidden after a deferred BEGIN', { session: { status: 'T' } }, CUSTOM_SETTINGS],
  ['is hidden from policies that read settings', { catalog: { readsSettings: true } }, CUSTOM_SETTINGS],
  ['is hidden before the catalog is known', { catalog: null }, CUSTOM_SETTINGS],
  ['is invisible to the setup of a transaction', { session: { status: 'T' }, request: { isSetup: true } }, USE],
  ['is hidden from setup that reads a setting', { request: { isSetup: true, readsSettings: true } }, CUSTOM_SETTINGS],
  ['is hidden after the setup', { session: { ...inTransaction, canRestartTransaction: true } }, CUSTOM_SETTINGS],
  ['is invisible to a SET', { catalog: { readsSettings: true }, request: { runsQueries: false } }, USE],
]);

table('a defined custom setting', { left: { customSettingNames: tenantName }, request: { readsSettings: true } }, [
  ['may stay if the session has used the name', { session: { customSettingNames: tenantName } }, USE],
  ['may stay if the session has a value for it', { session: { settings: TENANT } }, reset('apply-settings')],
  ['may stay if the request sets it', { request: { definedSettingNames: ['app.tenant'] } }, USE],
]);

table(
  "a custom setting from the session's other connections",
  { session: { customSettingNames: new Set(['app.a', 'app.b']) }, left: { customSettingNames: new Set(['app.a']) } },
  [
    [
      'is defined before it can be read',
      { request: { readsSettings: true } },
      { kind: 'reset', step: { kind: 'define-settings', names: ['app.b'] } },
    ],
    ['is not needed by a plain read', {}, USE],
  ],
);

table("another client's sequence values", { left: { sequenceOwner: other } }, [
  ['are kept for that client while nobody reads them', {}, USE],
  ['are kept without a pool', { connection: { pool: null } }, USE],
  ['are kept before the catalog is known, for a request without unknown names', { catalog: null }, USE],
  ['are discarded before currval()', { request: { readsSequenceState: true } }, discardSequences(true)],
  [
    'are discarded inside a transaction too',
    { request: { readsSequenceState: true }, session: inTransaction },
    discardSequences(true),
  ],
  ['are discarded if functions read them', { catalog: { readsSequenceState: true } }, discardSequences(true)],
  ['are discarded before unknown SQL', { request: { runsUnknownSql: true } }, discardSequences(false)],
  ['are discarded before a write', { request: { mayWrite: true } }, discardSequences(false)],
  ['are discarded before a transaction', { session: { status: 'T' } }, discardSequences(false)],
  ['are discarded before an incomplete request', { request: { isComplete: false } }, discardSequences(false)],
]);

table(
  'a write beside sequences with a cache',
  { left: { sequenceOwner: other }, request: { mayWrite: true }, connection: { pool: { keepsSequenceCaches: true } } },
  [
    ['keeps the cache', {}, USE],
    ['discards the cache of a client that is gone', { left: { sequenceOwner: ended } }, discardSequences(false)],
    ['discards it in order to read a value', { request: { readsSequenceState: true } }, discardSequences(true)],
  ],
);

table(
  'a command that calls no function',
  { left: { sequenceOwner: other }, catalog: { readsSequenceState: true }, request: { runsQueries: false } },
  [
    ['does not discard sequence values', {}, USE],
    ['discards them if it begins the transaction', { session: { status: 'T' } }, discardSequences(true)],
    ['does not discard them later in the transaction', { session: inTransaction }, USE],
  ],
);

const REFUSE: CheckoutDecision = { kind: 'refuse', leftover: 'sequence-values' };
table('currval()', { left: { sequenceOwner: other }, request: { readsSequenceState: true } }, [
  ["sees the session's own values", { left: { sequenceOwner: self } }, USE],
  [
    'does not see values that belong to nobody',
    { left: { sequenceOwner: null, onlySession: other } },
    discardSequences(true),
  ],
  ['needs nothing on a replica, which has no values', { connection: { role: 'replica' } }, USE],
  ['is refused in a failed transaction', { session: { status: 'E', hasBackendTransaction: true } }, REFUSE],
  ['discards values before a failed transaction is replayed', { session: { status: 'E' } }, discardSequences(true)],
  ['is refused if no DISCARD can precede it', { request: { allowsEarlierStatement: false } }, REFUSE],
]);

describe('leftovers', () => {
  it('remember a single session and search path, until a second one comes', () => {
    const once = withUse(withUse(NO_LEFTOVERS, self, 'a'), self, 'a');
    expect(once).toEqual({
      ...NO_LEFTOVERS,
      lastSession: self,
      onlySession: self,
      searchPathKey: 'a',
      mayHavePlans: true,
    });
    expect(withUse(once, other, 'a').lastSession).toBe(other);
    expect(withUse(withUse(once, other, 'a'), self, 'a')).toMatchObject({ onlySession: SEVERAL, searchPathKey: 'a' });
    expect(withUse(withUse(once, self, 'b'), self, 'a')).toMatchObject({ onlySession: self, searchPathKey: SEVERAL });
  });

  it('collect the names of custom settings only', () => {
    const leftovers = withSettingNames(withSettingNames(NO_LEFTOVERS, ['app.a', 'work_mem']), ['app.b']);
    expect([...leftovers.customSettingNames]).toEqual(['app.a', 'app.b']);
    expect(NO_LEFTOVERS.customSettingNames.size).toBe(0);
  });
});

describe("a session's first temporary object", () => {
  const request = { createsFirstTemporaryObject: true };
  const left = { mayHavePlans: withUse(NO_LEFTOVERS, self, 'public').mayHavePlans };
  it.each<[string, Facts, CheckoutDecision]>([
    ['discards the plans of a used connection', { request, left }, reset('discard-plans')],
    [
      'does so in a transaction',
      { request, left, session: { status: 'T', hasBackendTransaction: true } },
      reset('discard-plans'),
    ],
    ['needs nothing on an unused connection', { request }, USE],
    [
      'needs nothing in a failed transaction',
      { request, left, session: { status: 'E', hasBackendTransaction: true } },
      USE,
    ],
    [
      'needs nothing if no statement may precede it',
      { request: { ...request, allowsEarlierStatement: false }, left },
      USE,
    ],
    ['is the only request that needs this', { left }, USE],
  ])('%s', (_name, facts, expected) => expect(decide(facts)).toEqual(expected));
});
