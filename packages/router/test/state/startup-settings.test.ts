import { describe, expect, it } from 'vitest';
import { parseStartupSettings } from '../../src/state/startup-settings.ts';

describe('startup settings', () => {
  const parse = (parameters: Readonly<Record<string, string>>): unknown => {
    const { settings, startupOnly } = parseStartupSettings(new Map(Object.entries(parameters)));
    return [Object.fromEntries(settings.values), Object.fromEntries(startupOnly)];
  };

  it('parameters that SET can change are settings, and the rest are fixed', () => {
    expect(
      parse({ user: 'ann', database: 'd', DateStyle: 'ISO', application_name: 'x', 'understudy.route': 'primary' }),
    ).toEqual([{ datestyle: 'ISO', application_name: 'x' }, {}]);
    expect(
      parse({ options: '-c work_mem=9MB --search-path=a\\ b -cunderstudy.route=primary', work_mem: '1MB' }),
    ).toEqual([{ work_mem: '1MB', search_path: 'a b' }, {}]);
    expect(parse({ options: '-c ignore_system_indexes=on' })).toEqual([{}, { ignore_system_indexes: 'on' }]);
    expect(parse({ options: '-e -c work_mem=9MB' })).toEqual([{}, { options: '-e -c work_mem=9MB' }]);
  });
});

it.each([
  ['LATIN1', true],
  ['utf-8', false],
])('client_encoding %s is passed at login: %s', (encoding, isPassed) => {
  expect(parseStartupSettings(new Map([['client_encoding', encoding]])).startupOnly.has('client_encoding')).toBe(
    isPassed,
  );
});
