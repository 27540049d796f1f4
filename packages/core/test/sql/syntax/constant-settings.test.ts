import { expect, test } from 'vitest';
import { findSettingsOfConstants } from '../../../src/sql/syntax/constant-settings.ts';

test.each([
  ["'2020-01-01'", 'timezone'],
  ["'2020-01-01 12:00'::timestamptz", 'timezone'],
  ["'2020-01-01'::timestamp with time zone", 'timezone'],
  ["'2020-01-01'::timestamp, set_config('timezone', '+05:30', true)", ''],
  ['$$January 8, 1999$$', 'timezone'],
  ["'[2020-01-01,2021-01-01)'", 'timezone'],
  ["'2020-01-01 12:00 IST'", 'timezone timezone_abbreviations'],
  ["'01/02/2020'", 'datestyle timezone'],
  ["'01/02/2020'::date", 'datestyle'],
  ["interval '-1 2:03:04'", 'intervalstyle'],
  ["'{a,NULL}'", 'array_nulls'],
  ["'12.50'", 'lc_monetary'],
  [String.raw`'a\nb'`, 'standard_conforming_strings'],
  ['a = NULL', 'transform_null_equals'],
  ["date '2020-01-01', '2020-01-01 12:00:00+00', '2020-01-01T12:00:00Z'", ''],
  ["'active', '1', interval '1 day', '{a,b}', $1, a IS NULL /* '2020-01-01' */", ''],
])('SELECT %s depends on [%s]', (text, names) => {
  expect(findSettingsOfConstants(`SELECT ${text}`).join(' ')).toBe(names);
});
