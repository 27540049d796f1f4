// The blog's schema and seed data.

import pg from 'pg';
import { sampleAuthor, sampleBody, sampleTitle } from './sample-text.ts';

/** Number of posts in a new database. */
export const SEED_POST_COUNT = 500;

/** Creates an ordinary pool. The router at `connectionString` chooses the server for each query. */
export function openPool(connectionString: string): pg.Pool {
  // Without these listeners, a closed connection would end the process. Its queries fail with their own errors.
  return new pg.Pool({ connectionString, max: 20 })
    .on('error', () => undefined)
    .on('connect', client => client.on('error', () => undefined));
}

/** Creates the tables and seeds them with posts, unless they already exist. */
export async function prepareDatabase(db: pg.Pool): Promise<void> {
  await db.query(`
    create table if not exists posts (
      id int generated always as identity primary key,
      author text not null, title text not null, body text not null,
      published_at timestamptz not null default now(),
      words tsvector generated always as (to_tsvector('english', title || ' ' || body)) stored)`);
  await db.query(`create index if not exists posts_words on posts using gin (words)`);
  await db.query(`create index if not exists posts_author on posts (author, id desc)`);
  await db.query(`
    create table if not exists comments (
      id int generated always as identity primary key,
      post_id int not null references posts, author text not null, body text not null,
      written_at timestamptz not null default now())`);
  await db.query(`create index if not exists comments_post on comments (post_id, id)`);
  const numbers = Array.from({ length: SEED_POST_COUNT }, (_, n) => n);
  await db.query(
    `insert into posts (author, title, body)
     select * from unnest($1::text[], $2::text[], $3::text[]) where not exists (select from posts)`,
    [sampleAuthor, sampleTitle, sampleBody].map(sample => numbers.map(n => sample(n))),
  );
  await db.query(`analyze posts`);
}
