// A blog on Laravel's ORM and schema builder, and PDO. As usual in PHP, each request makes a new connection.

import { cpSync } from 'node:fs';
import { debianVersion, stackFile } from '../software.ts';
import type { Stack } from '../stack.ts';
import { openBlog } from './blog.ts';
import { PHP_PACKAGES, phpServer } from './php.ts';

export const laravel: Stack = {
  name: 'laravel',
  software: { debian: [...PHP_PACKAGES, 'php-illuminate-database'] },
  describe: () => `Laravel ${debianVersion('php-illuminate-database')} Eloquent, PDO`,

  async migrate(site) {
    cpSync(stackFile('laravel'), site.directory, { recursive: true });
    await site.run({ argv: ['php', 'migrate.php'] });
  },

  server: site => phpServer(site, 'blog.php'),
  open: openBlog,
};
