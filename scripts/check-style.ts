// Checks the width of comments, which the formatter and the linters do not.

import { readFileSync } from 'node:fs';
import { listProjectFiles } from './project-files.ts';

const MAX_COLUMNS = JSON.parse(readFileSync('biome.json', 'utf8')).formatter.lineWidth;
/** A line that is a comment, or that has one after a statement or a list item. */
const COMMENT = /^\s*(\/\/|\{?\/\*|\* )|[;,{] \/\/ /;

const problems: string[] = [];

function checkComments(file: string): void {
  for (const [index, line] of readFileSync(file, 'utf8').split('\n').entries()) {
    if (line.length > MAX_COLUMNS && COMMENT.test(line))
      problems.push(`${file}:${index + 1}: comment is wider than ${MAX_COLUMNS} columns`);
  }
}

for (const folder of ['packages', 'test', 'bench', 'examples', 'scripts'])
  listProjectFiles(folder, /\.(tsx?|mjs)$/).forEach(checkComments);
for (const problem of problems) process.stderr.write(`${problem}\n`);
process.exit(problems.length === 0 ? 0 : 1);
