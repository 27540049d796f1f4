import { expect, test } from 'vitest';
import {
  compareServerWithInstallation,
  type DatabaseContents,
  type InstallationSupport,
  listPreloadedLibraries,
  type ServerComparisonInputs,
  type ServerContents,
  type ServerWideSettings,
  selectSettingsOfCopy,
  type UsedCollation,
} from '../../src/import/index.ts';

interface Case {
  readonly database?: Partial<DatabaseContents>;
  readonly source?: Partial<ServerContents>;
  readonly installation?: Partial<InstallationSupport>;
  readonly operatorSettings?: Record<string, string>;
}

const METHODS: readonly ServerComparisonInputs['method'][] = ['physical-copy', 'logical-copy'];
const file = (value: string): ServerWideSettings[string] => ({ value, source: 'configured' });

function compare({ database, source, installation, operatorSettings = {} }: Case, method: (typeof METHODS)[number]) {
  const empty = { libcLocales: [], collations: [], extensions: [], libraries: [], dictionaries: [], lz4Objects: [] };
  return compareServerWithInstallation({
    method,
    operatorSettings,
    source: {
      isSuperuser: true,
      scopedSettings: [],
      md5Roles: [],
      logicalSlots: [],
      walLocation: null,
      databases: [
        {
          name: 'shop',
          connectionError: null,
          unsearchedTables: [],
          automaticColumnOptions: [],
          ...empty,
          ...database,
        },
      ],
      ...source,
      settings: { shared_preload_libraries: { value: '', source: 'default' }, ...source?.settings },
    },
    installation: {
      hasLz4: false,
      missingExtensions: [],
      unknownColumnOptions: [],
      missingLibraries: [],
      missingLibcLocales: [],
      collations: [{ provider: 'icu', locale: 'de', version: '2' }],
      unusableDictionaries: [],
      rejectedSettings: [],
      ...installation,
    },
  });
}

const collated = (change: Partial<UsedCollation>, database: Partial<DatabaseContents> = {}): Case => ({
  database: {
    collations: [
      {
        provider: 'icu',
        locale: 'de',
        recordedVersion: '2',
        actualVersion: '2',
        dependents: ['names_pkey'],
        ...change,
      },
    ],
    ...database,
  },
});
const library = (belongsToExtension: boolean): Case => ({
  database: { libraries: [{ path: '$libdir/geo-2', belongsToExtension }] },
  installation: { missingLibraries: ['$libdir/geo-2'] },
});
const rejected = (name: string, value: string): Case => ({
  installation: { rejectedSettings: [{ name, value, reason: 'invalid' }] },
});
const PRELOADED: Case = {
  source: { settings: { shared_preload_libraries: file('a, audit') } },
  installation: { missingLibraries: ['audit'] },
};
const LZ4: Case = { database: { lz4Objects: ['docs.body'] } };

// The levels are those of the worst result that contains the text, for a physical copy and a logical copy.
test.each<[string, Case, string, string]>([
  ['nothing special', {}, '', '- -'],
  ['lz4 that the installation lacks', LZ4, 'docs.body (database shop)', 'stop note'],
  ['lz4 that it has', { ...LZ4, installation: { hasLz4: true } }, '', '- -'],
  ['tables that were not searched for lz4', { database: { unsearchedTables: ['docs'] } }, 'docs', 'warn -'],
  ['WAL compression', rejected('wal_compression', 'zstd'), 'zstd', 'stop -'],
  [
    'compression that a role has set',
    {
      ...rejected('default_toast_compression', 'lz4'),
      source: { scopedSettings: [{ name: 'default_toast_compression', value: 'lz4' }] },
    },
    'lz4',
    'stop stop',
  ],
  ['a missing monetary locale', rejected('lc_monetary', 'de_DE'), 'de_DE', 'stop stop'],
  [
    'a missing extension',
    { database: { extensions: ['geo'] }, installation: { missingExtensions: ['geo'] } },
    'geo',
    'stop stop',
  ],
  ['an unknown column option', { installation: { unknownColumnOptions: ['pg_attver'] } }, 'pg_attver', '- stop'],
  ['the library of an older version of an extension', library(true), 'geo-2', 'stop -'],
  ['the library of a C function', library(false), 'geo-2', 'stop stop'],
  ['a missing preloaded library', PRELOADED, 'library audit', 'stop stop'],
  ['one that the operator left out', { ...PRELOADED, operatorSettings: { shared_preload_libraries: 'a' } }, '', '- -'],
  ['a missing locale', { installation: { missingLibcLocales: ['de_DE'] } }, 'de_DE', 'stop stop'],
  ['a missing ICU locale', collated({ locale: 'sv' }), 'sv (ICU)', 'stop stop'],
  ['the same collation version', collated({}), '', '- -'],
  ['another version', collated({ actualVersion: '1' }), 'version 1, here 2', 'stop warn'],
  ['an unknown version', collated({ actualVersion: null }), 'version unknown', 'stop warn'],
  ['another version without indexes', collated({ actualVersion: '1', dependents: [] }), 'version 1', 'warn warn'],
  [
    'another version in a database that cannot be seen',
    collated({ actualVersion: '1', dependents: [] }, { connectionError: 'no entry' }),
    'version 1',
    'stop warn',
  ],
  ['indexes from before an upgrade of the library', collated({ recordedVersion: '1' }), 'names_pkey', 'stop -'],
  ['pglogical', { source: { settings: { shared_preload_libraries: file('pglogical') } } }, 'pglogical', 'warn warn'],
  ['MD5 passwords', { source: { md5Roles: ['legacy'] } }, 'legacy', 'warn warn'],
  ['a linked pg_wal', { source: { walLocation: '/wal' } }, '/wal', 'note note'],
  ['a setting that is not copied', { source: { settings: { work_mem: file('9') } } }, 'work_mem', 'note note'],
  [
    'a hidden setting',
    { source: { settings: { timezone: { value: 'UTC', source: 'hidden' } } } },
    'timezone',
    'warn warn',
  ],
  [
    'a setting on the command line',
    { source: { settings: { timezone: { value: 'UTC', source: 'configured' } } } },
    'timezone',
    'note note',
  ],
])('compares a server with %s', (_what, inputs, text, levels) => {
  const found = METHODS.map(
    method => compare(inputs, method).find(({ message }) => message.includes(text))?.level ?? '-',
  );
  expect(found.join(' ')).toBe(levels);
});

test('a major upgrade loads a dump of the schema, and a standby cluster does not', () => {
  const inputs: Case = { installation: { unknownColumnOptions: ['pg_attver'] }, source: { md5Roles: ['legacy'] } };
  expect(compare(inputs, 'major-upgrade')).toMatchObject([
    { level: 'stop', message: expect.stringContaining('pg_attver') },
  ]);
  expect(compare(inputs, 'standby-cluster')).toEqual([]);
});

test('a copy inherits what changes results', () => {
  const settings: ServerWideSettings = {
    timezone: { value: 'Asia/Tokyo', source: 'configured' },
    work_mem: { value: '9000', source: 'configured' },
    port: { value: '5', source: 'configured' },
    'app.tenant': file('a'),
    shared_preload_libraries: file('pg_cron, pglogical'),
    default_transaction_read_only: file('on'),
    max_locks_per_transaction: { value: '64', source: 'default' },
    search_path: { value: 'mine', source: 'hidden' },
  };
  expect(selectSettingsOfCopy(settings)).toEqual({
    timezone: 'Asia/Tokyo',
    'app.tenant': 'a',
    shared_preload_libraries: 'pg_cron',
    'cron.max_running_jobs': '0',
  });
});

test('lists preloaded libraries', () => {
  const settings = [
    { name: 'session_preload_libraries', value: 'a, "$libdir/b"' },
    { name: 'local_preload_libraries', value: 'c' },
    { name: 'search_path', value: 'd' },
  ];
  expect(listPreloadedLibraries(settings)).toEqual(['a', '$libdir/b', '$libdir/plugins/c']);
});
