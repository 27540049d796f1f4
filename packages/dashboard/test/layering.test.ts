import { readdirSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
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
const USERS_OF_CORE = new Set(['state/feed.ts', 'view/glossary-tooltip.tsx', 'view/events.tsx', 'view/activity.tsx']);

/** The folders of `src`, from the highest layer to the lowest. A folder may import only itself and later ones. */
const LAYERS = ['.', 'view', 'state', 'model', 'api'];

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

  it('imports only from the same folder or a lower layer', () => {
    const local = imports.filter(({ from }) => from.startsWith('.') && !from.includes('server/'));
    expect(local.length).toBeGreaterThan(50);
    const wrong = local.filter(({ name, from }) => {
      const layer = LAYERS.indexOf(dirname(name));
      return layer === -1 || LAYERS.indexOf(dirname(join(dirname(name), from))) < layer;
    });
    expect(wrong).toEqual([]);
  });

  it('keeps its model free of views, signals and requests', () => {
    const model = imports.filter(({ name }) => name.startsWith('model/'));
    expect(model.length).toBeGreaterThan(5);
    const wrong = model.filter(({ from, isType }) => !isType && !from.startsWith('./'));
    expect(wrong).toEqual([]);
  });
});
