// MediaWiki as its installer configures it, read and edited by anonymous users. Debian's package recommends APCu.
// Without that cache, most page views take a lock and write to the database, so they are not requests that only read.

import { appendFileSync } from 'node:fs';
import { join } from 'node:path';
import { debianVersion } from '../software.ts';
import type { Article, Stack } from '../stack.ts';
import { PHP_PACKAGES, phpServer } from './php.ts';

const HOME = '/usr/share/mediawiki';

/** The port changes between the phases, and all users have one address, which would reach the limit on edits. */
const SETTINGS = `
$wgDBport = getenv('PGPORT');
$wgRateLimits = [];
$wgShowExceptionDetails = true;
$wgCacheDirectory = __DIR__ . '/cache';
`;

export const mediawiki: Stack = {
  name: 'mediawiki',
  software: { debian: [...PHP_PACKAGES, 'mediawiki', 'php-apcu'] },
  describe: () => `MediaWiki ${debianVersion('mediawiki')}, APCu`,

  async migrate({ directory, database, httpPort, run }) {
    const settings = join(directory, 'LocalSettings.php');
    const options = Object.entries({
      dbtype: 'postgres',
      dbserver: database.hostname,
      dbport: database.port,
      dbname: database.pathname.slice(1),
      dbuser: database.username,
      dbpass: database.password,
      server: `http://127.0.0.1:${httpPort}`,
      scriptpath: '',
      confpath: directory,
      skins: 'Vector',
      pass: 'only for the tests',
    }).map(([name, value]) => `--${name}=${value}`);
    const env = { MW_CONFIG_FILE: settings };
    await run({ argv: ['php', `${HOME}/maintenance/install.php`, ...options, 'Wiki', 'Admin'], env });
    appendFileSync(settings, SETTINGS);
  },

  server(site) {
    const { argv, env } = phpServer(site, '-t', HOME);
    return { argv, env: { ...env, MW_CONFIG_FILE: join(site.directory, 'LocalSettings.php') } };
  },

  async open(http) {
    const edit = async ({ title, text }: Omit<Article, 'id'>): Promise<string> => {
      // This is the edit token of all anonymous users.
      const answer = await http.postForm('/api.php', { action: 'edit', format: 'json', title, text, token: '+\\' });
      if (JSON.parse(answer).edit?.result !== 'Success') throw new Error(answer);
      return title;
    };
    return {
      create: edit,
      update: edit,
      show: ({ id }) => http.get(`/index.php?title=${id}`),
      list: () => http.get('/index.php?title=Special:AllPages'),
    };
  },
};
