// A blog on asyncpg and aiohttp. Every request is a transaction, and most reads have a row limit.

import { cpSync } from 'node:fs';
import { condaVersion, stackFile } from '../software.ts';
import type { Stack } from '../stack.ts';
import { openBlog } from './blog.ts';

export const asyncpg: Stack = {
  name: 'asyncpg',
  software: { conda: 'asyncpg' },
  describe: () => `asyncpg ${condaVersion('asyncpg', 'asyncpg')}, aiohttp ${condaVersion('asyncpg', 'aiohttp')}`,

  async migrate(site) {
    cpSync(stackFile('asyncpg'), site.directory, { recursive: true });
    cpSync(stackFile('spring/schema.sql'), `${site.directory}/schema.sql`);
    await site.run({ argv: ['python', 'blog.py', 'migrate'] });
  },

  server: () => ({ argv: ['python', 'blog.py', 'serve'] }),
  open: openBlog,
};
