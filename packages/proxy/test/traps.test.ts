import { readdirSync, readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { expect, test } from 'vitest';

const packages = fileURLToPath(new URL('../../', import.meta.url));
const page = readFileSync(fileURLToPath(new URL('traps.md', import.meta.url)), 'utf8');

/** Returns the numbers of the traps that appear in the title of a test of the router or the proxy. */
function tested(): ReadonlySet<number> {
  const files = ['router/test/integration/', 'proxy/test/integration/'].flatMap(folder =>
    readdirSync(packages + folder, { recursive: true, encoding: 'utf8' })
      .filter(name => name.endsWith('.test.ts'))
      .map(name => folder + name),
  );
  const titles = files.flatMap(name => [...readFileSync(packages + name, 'utf8').matchAll(/['"`]trap (\d+):/g)]);
  return new Set(titles.map(([, number]) => Number(number)));
}

test('every trap in traps.md has a test', () => {
  const documented = [...page.matchAll(/^(\d+)\. /gm)].map(([, number]) => Number(number));
  expect(documented).toEqual(Array.from({ length: 45 }, (_, i) => i + 1));
  expect([...tested()].sort((a, b) => a - b)).toEqual(documented);
});
