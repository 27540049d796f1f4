import { expect, test } from 'vitest';
import { parsePostmasterOptions } from '../../src/config/command-line.ts';
import { withManagedBlock, withoutManagedBlock } from '../../src/config/managed-block.ts';
import { withManagedHbaRules } from '../../src/config/managed-hba.ts';
import { DEFAULT_SETTINGS } from '../../src/config/settings.ts';

test('a managed block can be added, replaced, and removed without a trace', () => {
  for (const text of ['', 'port = 5432\n', 'port = 5432', '# a\n\n\nb\n']) {
    const once = withManagedBlock(text, 'why', ['include = x']);
    expect(withManagedBlock(once, 'why', ['include = x'])).toBe(once);
    expect(withManagedBlock(once, 'why', ['include = y'])).toContain('include = y');
    const front = withManagedBlock(text, 'why', ['host all']);
    expect(front.startsWith('# >>> Understudy: why\nhost all\n# <<< Understudy\n')).toBe(true);
    expect(withoutManagedBlock(front)).toBe(text);
  }
});

test("managed HBA rules match only Understudy's roles", () => {
  for (const tlsDirectory of [null, '/tls']) {
    const hba = withManagedHbaRules('', { settings: { ...DEFAULT_SETTINGS, port: 1, tlsDirectory } });
    for (const line of hba.match(/^\w.*/gm)!) expect(line.split(/ +/)[2]).toMatch(/^understudy[a-z_,]*$/);
  }
});

test('the lines after a begin marker are kept if the end marker is missing', () => {
  const damaged = '# >>> Understudy: why\nhost ours\nhost theirs\n';
  expect(withoutManagedBlock(damaged)).toBe('host ours\nhost theirs\n');
  expect(withoutManagedBlock(`${damaged}${withManagedBlock('', 'why', ['new'])}`)).toBe('host ours\nhost theirs\n');
});

test('settings are read from postmaster.opts in all three spellings', () => {
  const text = '/bin/postgres "-D" "/a=b" "-c" "TimeZone=UTC" "--search-path="$user", app" "-capp.x=1"\n';
  expect(Object.fromEntries(parsePostmasterOptions(text))).toEqual({
    timezone: 'UTC',
    search_path: '"$user", app',
    'app.x': '1',
  });
});
