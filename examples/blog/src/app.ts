// The blog's HTTP routes, built with Hono.

import { readFileSync } from 'node:fs';
import { type Context, Hono } from 'hono';
import type { Pool } from 'pg';
import { Blog } from './blog.ts';
import { atomFeed, frontPage, listPage, missingPage, postPage, writePage } from './pages.ts';
import { sessionCookie } from './session-cookie.ts';

const STYLE = readFileSync(new URL('../public/letters.css', import.meta.url), 'utf8');

/** Creates the blog's HTTP application. Only consistency `session` needs a cookie, and so a `cookieSecret`. */
export function createApp(pool: Pool, cookieSecret?: string): Hono {
  const app = new Hono();
  if (cookieSecret !== undefined) app.use(sessionCookie(pool, cookieSecret));
  const blog = (c: Context): Blog => new Blog(c.get('db') ?? pool);
  // During a failover a write may have an unknown outcome, so ask the author to check.
  app.onError((error, c) => c.text(`That did not work: ${error.message}. Please look, and try again.`, 503));
  app.get('/', async c => c.html(frontPage(await blog(c).newest())));
  app.get('/letters.css', c => c.body(STYLE, 200, { 'content-type': 'text/css', 'cache-control': 'max-age=60' }));
  app.get('/feed', async c =>
    c.body(atomFeed(await blog(c).newest()), 200, { 'content-type': 'application/atom+xml' }),
  );
  app.get('/search', async c => {
    const query = c.req.query('q') ?? '';
    return c.html(listPage(`Letters with “${query}”`, await blog(c).search(query)));
  });
  app.get('/authors/:author', async c =>
    c.html(listPage(`Letters by ${c.req.param('author')}`, await blog(c).byAuthor(c.req.param('author')))),
  );
  app.get('/write', c => c.html(writePage()));
  app.get('/posts/:id{[0-9]{1,9}}', async c => {
    const id = Number(c.req.param('id'));
    const post = await blog(c).post(id);
    return post === null ? c.html(missingPage(), 404) : c.html(postPage(post, await blog(c).comments(id)));
  });
  app.post('/posts', async c => {
    const { author, title, body } = await readFormFields(c, 'author', 'title', 'body');
    return c.redirect(`/posts/${await blog(c).publish(author, title, body)}`, 303);
  });
  app.post('/posts/:id{[0-9]{1,9}}/comments', async c => {
    const { author, body } = await readFormFields(c, 'author', 'body');
    const id = Number(c.req.param('id'));
    return c.redirect(`/posts/${id}#c${await blog(c).comment(id, author, body)}`, 303);
  });
  return app;
}

const MAX_LENGTH = 20_000;

async function readFormFields<K extends string>(c: Context, ...names: K[]): Promise<Record<K, string>> {
  const form = await c.req.parseBody();
  return Object.fromEntries(names.map(name => [name, String(form[name] ?? '').slice(0, MAX_LENGTH)])) as Record<
    K,
    string
  >;
}
