// Helpers for the tests of extensions.

import type pg from 'pg';
import { sql } from '../../../../../../test/support/postgres-fixture.ts';
import { connectClient, lastRoute, type ProxyFixture } from '../../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../../test/support/wait.ts';

export const valueOf = async (c: pg.Client, text: string): Promise<unknown> =>
  (await c.query({ text, rowMode: 'array' })).rows[0]?.[0];

/** Runs a statement, and returns `replica` or else the whole route, so that a failed test shows the reason. */
export async function routeOf(c: pg.Client, text: string): Promise<string> {
  await c.query(text);
  const route = await lastRoute(c);
  return route.startsWith('n1') ? route : 'replica';
}

let markerCount = 0;

/** Runs DDL on the primary, and waits until the router has read it. */
export async function define(fixture: ProxyFixture, ddl: string): Promise<void> {
  const marker = `marker_${++markerCount}`;
  await sql(fixture.primary, `${ddl}; CREATE TABLE public.${marker} ()`);
  const c = await connectClient(fixture);
  const isKnown = async (): Promise<boolean> => !/catalog|does not know/.test(await routeOf(c, `TABLE ${marker}`));
  await until('the router has read the catalog', isKnown, 60_000);
  await c.end();
}
