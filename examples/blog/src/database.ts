// The blog's schema and seed data.

import type { Pool } from '@understudy/client';
import { type Generated, Kysely, PostgresDialect, sql } from 'kysely';
import { sampleAuthor, sampleBody, sampleTitle } from './sample-text.ts';

/** Number of posts in a new database. */
export const SEED_POST_COUNT = 500;

export interface Tables {
  posts: { id: Generated<number>; author: string; title: string; body: string; published_at: Generated<Date> };
  comments: { id: Generated<number>; post_id: number; author: string; body: string; written_at: Generated<Date> };
}

export type Database = Kysely<Tables>;

/** Creates an ordinary Kysely instance. The pool chooses the server for each query. */
export function openDatabase(pool: Pool): Database {
  return new Kysely<Tables>({ dialect: new PostgresDialect({ pool }) });
}

/** Creates the tables and seeds them with posts, unless they already exist. */
export async function prepareDatabase(db: Database): Promise<void> {
  await sql`
    create table if not exists posts (
      id int generated always as identity primary key,
      author text not null, title text not null, body text not null,
      published_at timestamptz not null default now(),
      words tsvector generated always as (to_tsvector('english', title || ' ' || body)) stored)`.execute(db);
  await sql`create index if not exists posts_words on posts using gin (words)`.execute(db);
  await sql`create index if not exists posts_author on posts (author, id desc)`.execute(db);
  await sql`
    create table if not exists comments (
      id int generated always as identity primary key,
      post_id int not null references posts, author text not null, body text not null,
      written_at timestamptz not null default now())`.execute(db);
  await sql`create index if not exists comments_post on comments (post_id, id)`.execute(db);
  const isEmpty = (await db.selectFrom('posts').select('id').limit(1).execute()).length === 0;
  if (isEmpty) {
    const posts = Array.from({ length: SEED_POST_COUNT }, (_, n) => ({
      author: sampleAuthor(n),
      title: sampleTitle(n),
      body: sampleBody(n),
    }));
    await db.insertInto('posts').values(posts).execute();
  }
  await sql`analyze posts`.execute(db);
}
