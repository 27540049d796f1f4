// Django's admin site, with ATOMIC_REQUESTS and persistent connections, on psycopg 3.

import { cpSync } from 'node:fs';
import { condaVersion, stackFile } from '../software.ts';
import type { Stack } from '../stack.ts';

const env = { DJANGO_SETTINGS_MODULE: 'settings', PYTHONPATH: '.', DJANGO_SUPERUSER_PASSWORD: 'secret' };
const ARTICLES = '/admin/blog/article';

export const django: Stack = {
  name: 'django',
  software: { conda: 'python' },
  // Cursors WITH HOLD run on the primary, and fail in a failover.
  limits: { replicaShare: 0.85, failuresPerFault: 2 },
  describe: () =>
    `Django ${condaVersion('python', 'django')} admin, \`ATOMIC_REQUESTS\`, psycopg ${condaVersion('python', 'psycopg')}`,

  async migrate(site) {
    cpSync(stackFile('django'), site.directory, { recursive: true });
    const commands = [
      'makemigrations blog',
      'migrate',
      'createsuperuser --noinput --username admin --email a@example.org',
    ];
    for (const command of commands) await site.run({ argv: ['django-admin', ...command.split(' ')], env });
  },

  server: () => ({ argv: ['gunicorn', '--threads', '4', 'django.core.wsgi:get_wsgi_application()'], env }),

  async open(http) {
    const post = (path: string, fields: Record<string, string>): Promise<string> =>
      http.postForm(path, { ...fields, csrfmiddlewaretoken: http.cookies.get('csrftoken')! });
    await http.get('/admin/login/');
    await post('/admin/login/', { username: 'admin', password: env.DJANGO_SUPERUSER_PASSWORD });
    const list = ({ title }: { title: string }): Promise<string> => http.get(`${ARTICLES}/?q=${title}`);
    return {
      async create(article) {
        await post(`${ARTICLES}/add/`, { ...article, author: '1' });
        return /article\/(\d+)\/change/.exec(await list(article))![1]!;
      },
      update: ({ id, title, text }) => post(`${ARTICLES}/${id}/change/`, { title, text, author: '1' }),
      show: ({ id }) => http.get(`${ARTICLES}/${id}/change/`),
      // The page repeats the search term, so only its table of results is returned.
      list: async article => (await list(article)).split('id="result_list"')[1] ?? '',
    };
  },
};

export const djangoWithoutCursors: Stack = {
  ...django,
  name: 'django-without-cursors',
  limits: undefined,
  describe: () => `${django.describe()}, \`DISABLE_SERVER_SIDE_CURSORS\``,
  server: site => ({ ...django.server(site), env: { ...env, DISABLE_SERVER_SIDE_CURSORS: '1' } }),
};
