// A blog on node-postgres whose list is a nearest-neighbour search with pgvector.

import { condaVersion, stackFile } from '../software.ts';
import type { Stack } from '../stack.ts';
import { openBlog } from './blog.ts';

const PROGRAM = [process.execPath, stackFile('pgvector/blog.mjs')] as const;

export const pgvector: Stack = {
  name: 'pgvector',
  software: {},
  describe: () => `pgvector ${condaVersion('postgresql', 'pgvector')}, HNSW search`,

  async migrate(site) {
    await site.runAsSuperuser('CREATE EXTENSION vector');
    await site.run({ argv: [...PROGRAM, 'migrate'] });
  },

  server: () => ({ argv: [...PROGRAM, 'serve'] }),
  open: openBlog,
};
