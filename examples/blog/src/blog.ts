// The blog's queries. They do not mention servers: the pool sends reads to a replica and writes to the primary.

import { sql } from 'kysely';
import type { Database } from './database.ts';

export interface PostSummary {
  readonly id: number;
  readonly author: string;
  readonly title: string;
  readonly published_at: Date;
  /** The beginning of the body. */
  readonly excerpt: string;
}

export interface Post extends PostSummary {
  readonly body: string;
}

export interface Comment {
  readonly id: number;
  readonly author: string;
  readonly body: string;
}

const PAGE_SIZE = 13;

/** Reads and writes posts and comments. */
export class Blog {
  readonly #db: Database;

  constructor(db: Database) {
    this.#db = db;
  }

  newest(): Promise<PostSummary[]> {
    return this.#selectSummaries().orderBy('id', 'desc').limit(PAGE_SIZE).execute();
  }

  byAuthor(author: string): Promise<PostSummary[]> {
    return this.#selectSummaries().where('author', '=', author).orderBy('id', 'desc').limit(PAGE_SIZE).execute();
  }

  search(words: string): Promise<PostSummary[]> {
    const matches = sql<boolean>`words @@ websearch_to_tsquery('english', ${words})`;
    return this.#selectSummaries().where(matches).orderBy('id', 'desc').limit(PAGE_SIZE).execute();
  }

  async post(id: number): Promise<Post | null> {
    const found = await this.#selectSummaries().select('body').where('id', '=', id).executeTakeFirst();
    return found ?? null;
  }

  comments(postId: number): Promise<Comment[]> {
    return this.#db
      .selectFrom('comments')
      .select(['id', 'author', 'body'])
      .where('post_id', '=', postId)
      .orderBy('id')
      .limit(50)
      .execute();
  }

  async publish(author: string, title: string, body: string): Promise<number> {
    const { id } = await this.#db
      .insertInto('posts')
      .values({ author, title, body })
      .returning('id')
      .executeTakeFirstOrThrow();
    return id;
  }

  async comment(postId: number, author: string, body: string): Promise<number> {
    const { id } = await this.#db
      .insertInto('comments')
      .values({ post_id: postId, author, body })
      .returning('id')
      .executeTakeFirstOrThrow();
    return id;
  }

  #selectSummaries() {
    return this.#db
      .selectFrom('posts')
      .select(['id', 'author', 'title', 'published_at', sql<string>`left(body, 180)`.as('excerpt')]);
  }
}
