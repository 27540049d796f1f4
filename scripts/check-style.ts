// Checks what the formatter and the linters do not: the width of comments, and that no decision rests on a reason.

import { readFileSync } from 'node:fs';
import { listProjectFiles } from './project-files.ts';

const MAX_COLUMNS = JSON.parse(readFileSync('biome.json', 'utf8')).formatter.lineWidth;
/** A line that is a comment, or that has one after a statement or a list item. */
const COMMENT = /^\s*(\/\/|\{?\/\*|\* )|[;,{] \/\/ /;

/** A statement reports only the first of its causes. Decisions use its type and facts (sql/src/statement/facts.ts). */
const READS_REASON =
  /[rR]eason\w*[?!]?\.(code|detail)\b|\breason: \{ (code|detail)\b[^:]|\{ (code|detail)\b[^}]*\} = \S*[rR]eason\b/;
const DECIDING_FILES = /packages\/(sql|core|router|proxy)\/src\//;
/** These only show or count reasons, or compare plans in tests. */
const EXPLAINING_FILES = /\/(reasons|explain|read-counter|plan-request)\.ts$/;

const problems: string[] = [];

function checkLines(file: string): void {
  for (const [index, line] of readFileSync(file, 'utf8').split('\n').entries()) {
    if (line.length > MAX_COLUMNS && COMMENT.test(line))
      problems.push(`${file}:${index + 1}: comment is wider than ${MAX_COLUMNS} columns`);
    if (DECIDING_FILES.test(file) && !EXPLAINING_FILES.test(file) && READS_REASON.test(line))
      problems.push(`${file}:${index + 1}: a reason only explains; decide by the statement's type and facts`);
  }
}

for (const folder of ['packages', 'test', 'bench', 'examples', 'scripts'])
  listProjectFiles(folder, /\.(tsx?|mjs)$/).forEach(checkLines);
for (const problem of problems) process.stderr.write(`${problem}\n`);
process.exit(problems.length === 0 ? 0 : 1);
