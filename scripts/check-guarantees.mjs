// Checks that each guarantee of ARCHITECTURE.md is named by a test that `npm test` runs on real PostgreSQL. The title
// of such a test or suite begins with the guarantees that it tests, as in 'G2, G6: …'.

import { readFileSync } from 'node:fs';
import { GUARANTEE_TESTS, readServerTests } from './guarantee-tests.mjs';

/** The closing parenthesis is that of `each` or `runIf`. A title with the tag `slow` does not count. */
const TITLE = /(?:^ *(?:it|test|describe)|\))\(\s*['"`](G\d+(?:, G\d+)*:(?!.*\s*(?:\{ )?tags: 'slow').*)/gm;

const findAll = (text, pattern) => [...text.matchAll(pattern)].map(match => match[1]);
const listIds = title => title.split(':')[0].split(', ');
const countListed = id => GUARANTEE_TESTS.filter(title => listIds(title).includes(id)).length;

const guarantees = findAll(readFileSync('ARCHITECTURE.md', 'utf8'), /^\| (G\d+) \|/gm);
const titles = readServerTests().flatMap(({ text }) => findAll(text, TITLE));

const problems = [];
for (const id of guarantees)
  if (countListed(id) === 0) problems.push(`scripts/guarantee-tests.mjs lists no test of ${id}`);
for (const listed of GUARANTEE_TESTS) {
  const { length } = titles.filter(title => title.startsWith(listed));
  if (length !== 1) problems.push(`${length} quick tests with servers begin with "${listed}", instead of one`);
  if (listIds(listed).every(id => countListed(id) > 1)) problems.push(`other listed tests cover "${listed}"`);
}
for (const id of titles.flatMap(listIds))
  if (!guarantees.includes(id)) problems.push(`a test names ${id}, which ARCHITECTURE.md does not list`);
for (const problem of new Set(problems)) process.stderr.write(`${problem}\n`);
process.exit(problems.length === 0 ? 0 : 1);
