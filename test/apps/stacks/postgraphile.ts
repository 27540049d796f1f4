// PostGraphile with row-level security: each request is a transaction that sets its role and its tenant locally.

import { readFileSync } from 'node:fs';
import { npmVersion, stackFile } from '../software.ts';
import type { Stack } from '../stack.ts';
import { copyNodeProject } from './node-project.ts';

export const postgraphile: Stack = {
  name: 'postgraphile',
  software: { conda: 'nodejs', npm: 'postgraphile' },
  describe: () =>
    `PostGraphile ${npmVersion('postgraphile', 'postgraphile')}, row-level security, pg ${npmVersion('postgraphile', 'pg')}`,

  async migrate(site) {
    copyNodeProject('postgraphile', site);
    await site.runAsSuperuser(readFileSync(stackFile('postgraphile/schema.sql'), 'utf8'));
  },

  server: () => ({ argv: ['node', 'node_modules/.bin/postgraphile'], env: { GRAPHILE_ENV: 'production' } }),

  async open(http) {
    // Each article is the only one of its tenant, which is named after its title.
    const send = async (tenant: string, query: string, variables: object = {}): Promise<string> => {
      const answer = await http.sendJson('POST', `/graphql?tenant=${tenant}`, { query, variables });
      const isLeaking = answer.match(/Article\d+x\d+/g)?.some(title => title !== tenant);
      if (isLeaking || 'errors' in JSON.parse(answer)) throw new Error(`the answer for ${tenant} is ${answer}`);
      return answer;
    };
    const create =
      'mutation ($article: ArticleInput!) { createArticle(input: {article: $article}) { article { rowId } } }';
    const update = `mutation ($id: Int!, $text: String) {
      updateArticleByRowId(input: {rowId: $id, articlePatch: {text: $text}}) { article { rowId } } }`;
    return {
      create: async article => /"rowId":(\d+)/.exec(await send(article.title, create, { article }))![1]!,
      update: ({ id, title, text }) => send(title, update, { id: Number(id), text }),
      show: ({ id, title }) =>
        send(title, 'query ($id: Int!) { articleByRowId(rowId: $id) { text } }', { id: Number(id) }),
      list: ({ title }) => send(title, '{ allArticles(first: 10) { totalCount nodes { title } } }'),
    };
  },
};
