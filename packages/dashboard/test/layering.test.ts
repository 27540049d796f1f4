import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { describe, expect, it } from 'vitest';

const SOURCES = fileURLToPath(new URL('../src', import.meta.url));
const IMPORT = /^import (type )?[^;]*?from '([^']+)';/gm;

const imports = readdirSync(SOURCES, { recursive: true, encoding: 'utf8' })
  .filter(name => /\.tsx?$/.test(name))
  .flatMap(name =>
    [...readFileSync(join(SOURCES, name), 'utf8').matchAll(IMPORT)].map(([, type, from]) => ({
      name,
      isType: type !== undefined,
      from: from!,
    })),
  );

/** The only files that import values from core: wording and backoff that they share with the server. */
const USERS_OF_CORE = new Set([
  'state/feed.ts',
  'view/glossary-tooltip.tsx',
  'view/events.tsx',
  'view/workload/activity.tsx',
]);

describe('the page', () => {
  it('imports only API types, cluster types and shared wording from other packages', () => {
    const foreign = imports.filter(
      ({ from }) => from.includes('server/') || from.startsWith('@understudy/') || from.startsWith('node:'),
    );
    expect(foreign.length).toBeGreaterThan(10);
    const wrong = foreign.filter(
      ({ name, from, isType }) =>
        !(isType || USERS_OF_CORE.has(name)) ||
        !(from.endsWith('/server/src/api/types.ts') || /^@understudy\/core\/(cluster|activity)$/.test(from)),
    );
    expect(wrong).toEqual([]);
  });

  it('keeps its model free of views, signals and requests', () => {
    const model = imports.filter(({ name }) => name.startsWith('model/'));
    expect(model.length).toBeGreaterThan(5);
    const wrong = model.filter(({ from, isType }) => !isType && !from.startsWith('./'));
    expect(wrong).toEqual([]);
  });
});
