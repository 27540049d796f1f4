// Checks that the links in Markdown files, and the pages that code names, lead to an existing file and heading, and
// that docs/index.md lists every page. It also checks the source files that docs/internals names. Links to other sites
// are not checked.

import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { findAnchors, findLinks } from './markdown.ts';
import { listProjectFiles } from './project-files.ts';

const INDEX = 'docs/index.md';
/** The published README links to this copy, which exists only after packing. */
const PACKED_DOCS = 'packages/server/dist/docs/';
const read = (file: string): string => readFileSync(file, 'utf8');

/** Returns what a file refers to, as `PATH` or `PATH#ANCHOR` from the repository's root. */
function findTargets(file: string): string[] {
  if (!file.endsWith('.md')) return read(file).match(/\bdocs\/[\w/-]+\.md(#[\w-]+)?/g) ?? [];
  return findLinks(read(file))
    .filter(({ target }) => !/^\w+:/.test(target))
    .map(({ target }) => (target.startsWith('#') ? file + target : join(dirname(file), target)))
    .map(target => target.replace(PACKED_DOCS, 'docs/'));
}

function exists(target: string): boolean {
  const [file = '', anchor] = target.split('#');
  return existsSync(file) && (anchor === undefined || findAnchors(read(file)).includes(anchor));
}

const files = listProjectFiles('.', /\.(md|tsx?|mjs|yaml|txt)$/);
const listed = new Set([INDEX, ...findTargets(INDEX)]);
const problems = [
  ...listProjectFiles('docs/internals', /\.md$/).flatMap(page =>
    (read(page).match(/(?<=`)[\w./-]+\.ts(?=`)/g) ?? [])
      .filter(path => !files.some(file => `/${file}`.endsWith(`/${path}`)))
      .map(path => `${page}: no file's path ends with ${path}`),
  ),
  ...files.flatMap(file =>
    findTargets(file).flatMap(target => (exists(target) ? [] : `${file}: there is no ${target}`)),
  ),
  ...listProjectFiles('docs', /\.md$/)
    .filter(file => !listed.has(file))
    .map(file => `${INDEX} does not list ${file}`),
];
for (const problem of problems) process.stderr.write(`${problem}\n`);
process.exit(problems.length === 0 ? 0 : 1);
