import { expect, test } from 'vitest';
import { digestUnconfirmedVersions, toUsedCollations } from '../../src/instance/collations.ts';

/** The digest of a server whose databases have these recorded and actual versions of their default collation. */
const digest = (...versions: (readonly [recorded: string | null, actual: string | null])[]) =>
  digestUnconfirmedVersions(
    versions.flatMap(([recorded, actual], i) =>
      toUsedCollations({ name: `db${i}`, provider: 'c', locale: 'de_DE.UTF-8', recorded, actual }, []),
    ),
  );

test('a server has no digest if each collation has its recorded version, or no version at all', () => {
  expect(digest(['2.36', '2.36'], [null, null])).toBeNull();
  expect(digest(['2.31', '2.36'])).not.toBeNull();
});

test('G14: servers of PostgreSQL 14, which records no version, have the same digest only with the same library', () => {
  expect(digest([null, '2.31'])).not.toEqual(digest([null, '2.36']));
  expect(digest([null, '2.36'])).toEqual(digest([null, '2.36'], [null, '2.36']));
});
