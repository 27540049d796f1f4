// The blog's queries. They do not mention servers: the router sends reads to a replica and writes to the primary.

import type { Pool, PoolClient } from 'pg';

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
const SUMMARY = 'id, author, title, published_at, left(body, 180) as excerpt';

/** Reads and writes posts and comments. */
export class Blog {
  readonly #db: Pool | PoolClient;

  constructor(db: Pool | PoolClient) {
    this.#db = db;
  }

  newest(): Promise<PostSummary[]> {
    return this.#listPosts('');
  }

  byAuthor(author: string): Promise<PostSummary[]> {
    return this.#listPosts('where author = $1', author);
  }

  search(words: string): Promise<PostSummary[]> {
    return this.#listPosts("where words @@ websearch_to_tsquery('english', $1)", words);
  }

  async post(id: number): Promise<Post | null> {
    return (await this.#db.query(`select ${SUMMARY}, body from posts where id = $1`, [id])).rows[0] ?? null;
  }

  async comments(postId: number): Promise<Comment[]> {
    const sql = 'select id, author, body from comments where post_id = $1 order by id limit 50';
    return (await this.#db.query(sql, [postId])).rows;
  }

  async publish(author: string, title: string, body: string): Promise<number> {
    const sql = 'insert into posts (author, title, body) values ($1, $2, $3) returning id';
    return (await this.#db.query(sql, [author, title, body])).rows[0].id;
  }

  async comment(postId: number, author: string, body: string): Promise<number> {
    const sql = 'insert into comments (post_id, author, body) values ($1, $2, $3) returning id';
    return (await this.#db.query(sql, [postId, author, body])).rows[0].id;
  }

  async #listPosts(where: string, ...values: string[]): Promise<PostSummary[]> {
    const sql = `select ${SUMMARY} from posts ${where} order by id desc limit ${PAGE_SIZE}`;
    return (await this.#db.query(sql, values)).rows;
  }
}
