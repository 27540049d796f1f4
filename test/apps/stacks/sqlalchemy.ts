// A blog on SQLAlchemy's ORM and psycopg2, with a session for each request, pool pings, and Alembic's migrations.

import { cpSync } from 'node:fs';
import { condaVersion, stackFile } from '../software.ts';
import type { Stack } from '../stack.ts';
import { openBlog } from './blog.ts';

export const sqlalchemy: Stack = {
  name: 'sqlalchemy',
  software: { conda: 'python' },
  describe: () => `SQLAlchemy ${condaVersion('python', 'sqlalchemy')}, psycopg2 ${condaVersion('python', 'psycopg2')}`,

  async migrate(site) {
    cpSync(stackFile('sqlalchemy'), site.directory, { recursive: true });
    await site.run({ argv: ['python', 'migrate.py'] });
  },

  server: () => ({ argv: ['gunicorn', '--threads', '4', 'blog:application'] }),
  open: openBlog,
};
