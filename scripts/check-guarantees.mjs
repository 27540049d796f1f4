// Checks that each guarantee of ARCHITECTURE.md is named by a test that `npm test` runs on real PostgreSQL. The title
// of such a test or suite begins with the guarantees that it tests, as in 'G2, G6: …'.

import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

/** The stages that start servers. Unit tests and the simulator do not count. */
const FOLDERS = [
  ...['client', 'proxy', 'router', 'server'].map(name => `packages/${name}/test/integration`),
  ...['chaos', 'consistency', 'e2e', 'twin'].map(name => `test/${name}`),
];
/** The closing parenthesis is that of `each` or `runIf`. A title with the tag `slow` does not count. */
const TITLE = /(?:^ *(?:it|test|describe)|\))\(\s*['"`](G\d+(?:, G\d+)*):(?!.*\s*(?:\{ )?tags: 'slow')/gm;

const findAll = (file, pattern) => [...readFileSync(file, 'utf8').matchAll(pattern)].map(match => match[1]);

const guarantees = findAll('ARCHITECTURE.md', /^\| (G\d+) \|/gm);
const named = FOLDERS.flatMap(folder => readdirSync(folder, { recursive: true }).map(name => join(folder, name)))
  .filter(file => /(?<!\.slow)\.test\.ts$/.test(file))
  .flatMap(file => findAll(file, TITLE))
  .flatMap(list => list.split(', '));

const problems = [
  ...guarantees.filter(id => !named.includes(id)).map(id => `no quick test on real PostgreSQL names ${id}`),
  ...named.filter(id => !guarantees.includes(id)).map(id => `a test names ${id}, which ARCHITECTURE.md does not list`),
];
for (const problem of new Set(problems)) process.stderr.write(`${problem}\n`);
process.exit(problems.length === 0 ? 0 : 1);
