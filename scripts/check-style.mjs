// Checks the width of comments, which the formatter and the linters do not.

import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

const MAX_COLUMNS = JSON.parse(readFileSync('biome.json', 'utf8')).formatter.lineWidth;
/** A line that is a comment, or that has one after a statement or a list item. */
const COMMENT = /^\s*(\/\/|\{?\/\*|\* )|[;,{] \/\/ /;

const problems = [];

function checkFolder(folder) {
  const entries = readdirSync(folder, { withFileTypes: true }).filter(
    ({ name }) => !/^(node_modules|dist)$/.test(name),
  );
  const files = entries.filter(entry => entry.isFile() && /\.(tsx?|mjs)$/.test(entry.name));
  for (const { name } of files) checkComments(join(folder, name));
  for (const entry of entries) if (entry.isDirectory()) checkFolder(join(folder, entry.name));
}

function checkComments(file) {
  for (const [index, line] of readFileSync(file, 'utf8').split('\n').entries()) {
    if (line.length > MAX_COLUMNS && COMMENT.test(line))
      problems.push(`${file}:${index + 1}: comment is wider than ${MAX_COLUMNS} columns`);
  }
}

for (const folder of ['packages', 'test', 'bench', 'examples', 'scripts']) checkFolder(folder);
for (const problem of problems) process.stderr.write(`${problem}\n`);
process.exit(problems.length === 0 ? 0 : 1);
