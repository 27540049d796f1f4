import { expect, it } from 'vitest';
import { normalizeLocale } from '../../../src/postgres/install/locales.ts';
import { describeCollationRisk } from '../../../src/provision/import-server.ts';

it.each([
  ['en_US.UTF-8', 'en_US.utf8'],
  ['de_DE@euro', 'de_DE@euro'],
  ['de_DE.ISO-8859-15@euro', 'de_DE.iso885915@euro'],
  ['C', 'C'],
])('normalizes the locale %s to %s', (name, normal) => expect(normalizeLocale(name)).toBe(normal));

it.each([
  ['by PostgreSQL itself', { usesLibcCollation: false, libcVersion: '2.28' }, '2.36', null],
  ['by the same rules', { usesLibcCollation: true, libcVersion: '2.36' }, '2.36', null],
  ['by older rules', { usesLibcCollation: true, libcVersion: '2.28' }, '2.36', 'by glibc 2.28, this one by glibc 2.36'],
  [
    'by unknown rules',
    { usesLibcCollation: true, libcVersion: null },
    '2.36',
    'by another C library, this one by glibc 2.36',
  ],
])('warns only if necessary about indexes that are sorted %s', (_how, server, here, expected) => {
  const text = describeCollationRisk(server, here);
  if (expected === null) expect(text).toBeNull();
  else expect(text).toContain(expected);
});
