// Lets a visitor read their own writes at consistency `session`, whichever connection or process answers next.

import type { MiddlewareHandler } from 'hono';
import { getSignedCookie, setSignedCookie } from 'hono/cookie';
import type { Pool } from 'pg';

/** Gives each request a connection, as the variable `db`, that sees the visitor's earlier writes. */
export function sessionCookie(pool: Pool, secret: string): MiddlewareHandler {
  return async (c, next) => {
    const token = await getSignedCookie(c, secret, 'position');
    const db = await pool.connect();
    try {
      if (token) await db.query(`SET understudy.token = ${db.escapeLiteral(token)}`);
      c.set('db', db);
      await next();
      if (c.req.method === 'GET') return;
      const { rows } = await db.query('SHOW understudy.token');
      await setSignedCookie(c, 'position', rows[0]['understudy.token'], secret, { httpOnly: true });
    } finally {
      db.release();
    }
  };
}
