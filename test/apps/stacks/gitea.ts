// Gitea, a Go application on XORM and lib/pq. Anonymous users read its issue pages, and edits use its REST API.

import { chmodSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { condaVersion, IS_ROOT } from '../software.ts';
import type { Command, Site, Stack } from '../stack.ts';

const [USER, PASSWORD] = ['writer', 'only-for-tests'];
const ISSUES = `/${USER}/blog/issues`;

/** Gitea does not run as root. */
const AS_USER = IS_ROOT ? ['setpriv', '--reuid=nobody', '--regid=nogroup', '--clear-groups'] : [];

/** Writes the configuration for the site's database, and returns the command for these arguments. */
function command({ directory, database, httpPort }: Site, args: string): Command {
  const config = join(directory, 'app.ini');
  const lines = [
    `[server]\nHTTP_ADDR = 127.0.0.1\nHTTP_PORT = ${httpPort}\nDISABLE_SSH = true`,
    `[database]\nDB_TYPE = postgres\nHOST = ${database.host}\nNAME = ${database.pathname.slice(1)}`,
    `USER = ${database.username}\nPASSWD = ${database.password}`,
    '[security]\nINSTALL_LOCK = true',
    '[cron.update_checker]\nENABLED = false',
  ];
  writeFileSync(config, lines.join('\n'));
  chmodSync(config, 0o666);
  return { argv: ['env', ...AS_USER, 'gitea', '--work-path', directory, '--config', config, ...args.split(' ')] };
}

export const gitea: Stack = {
  name: 'gitea',
  software: { conda: 'gitea' },
  describe: () => `Gitea ${condaVersion('gitea', 'gitea')}`,
  // Gitea keeps 20 revisions. It sorts them by whole seconds, so it may delete the one that it has just added.
  clearHistorySql: 'delete from issue_content_history where not is_first_created',

  async migrate(site) {
    chmodSync(site.directory, 0o777);
    await site.run(command(site, 'migrate'));
    await site.run(command(site, `admin user create --username ${USER} --password ${PASSWORD} --email a@example.org`));
  },

  server: site => command(site, 'web'),

  async open(http) {
    http.headers['authorization'] = `Basic ${btoa(`${USER}:${PASSWORD}`)}`;
    const token = await http.sendJson('POST', `/api/v1/users/${USER}/tokens`, { name: 'edits', scopes: ['all'] });
    delete http.headers['authorization'];
    const send = (method: 'POST' | 'PATCH', path: string, body: object): Promise<string> =>
      http.sendJson(method, `/api/v1${path}?token=${JSON.parse(token).sha1}`, body);
    await send('POST', '/user/repos', { name: 'blog', auto_init: true });
    return {
      create: async ({ title, text }) =>
        String(JSON.parse(await send('POST', `/repos${ISSUES}`, { title, body: text })).number),
      update: ({ id, text }) => send('PATCH', `/repos${ISSUES}/${id}`, { body: text }),
      show: ({ id }) => http.get(`${ISSUES}/${id}`),
      list: () => http.get(ISSUES),
    };
  },
};
