// Redmine, a Rails application on the pg gem. Anonymous users read its issue pages, and edits use its REST API.

import { cpSync, mkdirSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { debianVersion } from '../software.ts';
import type { Stack } from '../stack.ts';

/** In Debian's package these are links to the machine's own installation. */
const LINKS = new Set(['instances', 'Gemfile.lock', 'database.yml']);

const env = { RAILS_ENV: 'production', RAILS_LOG_TO_STDOUT: '1', SECRET_KEY_BASE: 'only for tests' };

const SETUP = `
  Redmine::DefaultData::Loader.load('en')
  Setting.rest_api_enabled = '1'
  User.find_by_login('admin').update!(must_change_passwd: false)
  Project.create!(name: 'Blog', identifier: 'blog', is_public: true)`;

export const redmine: Stack = {
  name: 'redmine',
  // dbconfig-no-thanks keeps the package from setting up a database of its own.
  software: { debian: ['dbconfig-no-thanks', 'redmine-pgsql', 'redmine', 'puma'] },
  describe: () =>
    `Redmine ${debianVersion('redmine')}, Rails ${debianVersion('ruby-rails')}, pg ${debianVersion('ruby-pg')}`,

  async migrate({ directory, run }) {
    cpSync('/usr/share/redmine', directory, { recursive: true, filter: path => !LINKS.has(basename(path)) });
    const config = join(directory, 'instances/default/config');
    mkdirSync(config, { recursive: true });
    writeFileSync(join(config, 'database.yml'), 'production: { adapter: postgresql, encoding: utf8 }\n');
    writeFileSync(join(directory, 'Gemfile.local'), "gem 'pg', '~> 1.2'\ngem 'puma'\n");
    await run({ argv: ['bundle', 'install', '--local'] });
    await run({ argv: ['bin/rake', 'db:migrate'], env });
    await run({ argv: ['bin/rails', 'runner', SETUP], env });
  },

  server: ({ httpPort }) => ({ argv: ['bundle', 'exec', 'puma', '--bind', `tcp://127.0.0.1:${httpPort}`], env }),

  async open(http) {
    // Only the API looks at this header.
    http.headers['authorization'] = `Basic ${btoa('admin:admin')}`;
    return {
      async create({ title, text }) {
        const issue = { project_id: 'blog', subject: title, description: text };
        return String(JSON.parse(await http.sendJson('POST', '/issues.json', { issue })).issue.id);
      },
      update: ({ id, text }) => http.sendJson('PUT', `/issues/${id}.json`, { issue: { description: text } }),
      show: ({ id }) => http.get(`/issues/${id}`),
      list: () => http.get('/projects/blog/issues'),
    };
  },
};
