import { createReadStream, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { text } from 'node:stream/consumers';
import { fileURLToPath } from 'node:url';
import { createGunzip } from 'node:zlib';
import { extract } from 'tar-stream';
import { expect, it, onTestFinished } from 'vitest';
import { findAnchors, findLinks } from '../../../scripts/markdown.ts';
import { expectSuccess, run } from '../../support/program.ts';

const ROOT = fileURLToPath(new URL('../../..', import.meta.url));

/** Packs the package, and returns the tarball's files by path. */
async function pack(): Promise<ReadonlyMap<string, string>> {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-docs-'));
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }));
  expectSuccess(await run('npm', ['pack', '-w', 'pg-understudy', '--pack-destination', directory], { cwd: ROOT }));
  const entries = extract();
  createReadStream(join(directory, readdirSync(directory)[0]!))
    .pipe(createGunzip())
    .pipe(entries);
  const files = new Map<string, string>();
  for await (const entry of entries) files.set(entry.header.name, await text(entry));
  return files;
}

it('the packed README leads to the documentation, whose links all stay inside the package', async () => {
  const files = await pack();
  const pages = new Set(['package/README.md']);
  const deadLinks: string[] = [];
  for (const page of pages) {
    const markdown = files.get(page)!;
    const images = [...markdown.matchAll(/<img src="([^"]+)"/g)].map(([, target = '']) => ({ target }));
    for (const { target } of [...findLinks(markdown), ...images]) {
      if (/^\w+:/.test(target)) continue;
      const [path, anchor] = target.split('#');
      const file = path ? join(dirname(page), path) : page;
      if (!files.has(file) || (anchor && !findAnchors(files.get(file)!).includes(anchor)))
        deadLinks.push(`${page}: ${target}`);
      else if (file.endsWith('.md')) pages.add(file);
    }
  }
  expect(deadLinks).toEqual([]);
  expect([...pages]).toEqual(
    expect.arrayContaining(['testing', 'runbook', 'reference/cli'].map(name => `package/dist/docs/${name}.md`)),
  );
});
