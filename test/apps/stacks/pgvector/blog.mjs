// The blog of ../blog.ts. /list finds the articles whose embeddings are nearest to that of a title.

import { createHash } from 'node:crypto';
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';
import pg from 'pg';

const pool = new pg.Pool();
// Without these listeners, a closed connection ends the process.
pool.on('error', console.error).on('connect', client => client.on('error', console.error));
const query = async (sql, ...values) => (await pool.query(sql, values)).rows;

/** Stands in for a language model: equal titles get equal vectors. */
const embed = title => JSON.stringify([...new Int8Array(createHash('sha512').update(title).digest())]);

const ROUTES = {
  '/create': async ({ title, text }) =>
    (await query('INSERT INTO articles VALUES (DEFAULT, $1, $2, $3) RETURNING id', title, text, embed(title)))[0].id,
  '/update': ({ id, text }) => query('UPDATE articles SET text = $2 WHERE id = $1', id, text),
  '/show': ({ id }) => query('SELECT text FROM articles WHERE id = $1', id),
  '/list': ({ title }) =>
    query(
      'SELECT title, 1 - (embedding <=> $1) AS score FROM articles ORDER BY embedding <=> $1 LIMIT 10',
      embed(title),
    ),
};

if (process.argv[2] === 'migrate') {
  const titles = Array.from({ length: 2000 }, (_, i) => `Older${i}`);
  await query('CREATE TABLE articles (id serial PRIMARY KEY, title text, text text, embedding vector(64))');
  await query(
    'INSERT INTO articles (title, embedding) SELECT * FROM unnest($1::text[], $2::vector[])',
    titles,
    titles.map(embed),
  );
  await query('CREATE INDEX ON articles USING hnsw (embedding vector_cosine_ops)');
  await pool.end();
} else {
  createServer(async (request, response) => {
    const [path, form = await text(request)] = request.url.split('?');
    try {
      response.end(JSON.stringify(await ROUTES[path](Object.fromEntries(new URLSearchParams(form)))));
    } catch (error) {
      response.writeHead(500).end(String(error));
    }
  }).listen(Number(process.env.PORT), '127.0.0.1');
}
