// Strapi, a content management system on Knex and node-postgres, through its public REST API.

import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { npmVersion } from '../software.ts';
import type { Stack } from '../stack.ts';
import { copyNodeProject } from './node-project.ts';

const env = { NODE_ENV: 'production', STRAPI_TELEMETRY_DISABLED: 'true' };

export const strapi: Stack = {
  name: 'strapi',
  software: { conda: 'nodejs', npm: 'strapi' },
  describe: () => `Strapi ${npmVersion('strapi', '@strapi/strapi')}, Knex ${npmVersion('strapi', 'knex')}`,

  async migrate(site) {
    copyNodeProject('strapi', site);
    mkdirSync(join(site.directory, 'public/uploads'), { recursive: true });
    await site.run({ argv: ['node', 'main.js', 'migrate'], env });
  },

  server: () => ({ argv: ['node', 'main.js', 'serve'], env }),

  open: async http => ({
    create: async data => JSON.parse(await http.sendJson('POST', '/api/articles', { data })).data.documentId,
    update: ({ id, text }) => http.sendJson('PUT', `/api/articles/${id}`, { data: { text } }),
    show: ({ id }) => http.get(`/api/articles/${id}`),
    list: () => http.get('/api/articles?sort=title'),
  }),
};
