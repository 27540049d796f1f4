// Serves the dashboard's static files.

import { serveStatic } from '@hono/node-server/serve-static';
import { existsSync } from '@understudy/os/fs';
import type { Hono } from 'hono';
import type { ClusterFacade } from './facade.ts';
import { requireToken } from './security.ts';
import type { StatusDocument } from './types.ts';

/** Serves the built dashboard if it exists, and a plain HTML status page otherwise. */
export function addDashboardRoutes(
  app: Hono,
  facade: ClusterFacade,
  dashboardDirectory: string | null,
  needsToken: boolean,
): void {
  if (dashboardDirectory !== null && existsSync(dashboardDirectory)) {
    app.use('/*', serveStatic({ root: dashboardDirectory }));
    return;
  }
  if (needsToken) app.get('/', requireToken(facade));
  app.get('/', c => c.html(renderPlainStatusPage(facade.status())));
}

/** Serves the dashboard at /clients, where it shows only that panel. The others need a cluster. */
export function addClientsPage(app: Hono, root: string | null): void {
  if (root === null || !existsSync(root)) return;
  app.get('/', c => c.redirect('clients'));
  app.get('/clients', serveStatic({ root, path: 'index.html' }));
  app.use('/*', serveStatic({ root }));
}

function renderPlainStatusPage(status: StatusDocument): string {
  const rows = status.members.map(
    ({ id, role, state, lagBytes }) =>
      `<tr><td>${id}<td>${role}<td>${state}<td>${lagBytes === null ? '' : `${lagBytes} bytes behind`}`,
  );
  return `<!doctype html>
<html lang="en"><meta charset="utf-8"><meta http-equiv="refresh" content="2"><meta name="viewport" content="width=device-width">
<title>${escapeHtml(status.cluster)}: ${status.verdict}</title>
<h1>${escapeHtml(status.cluster)}: ${status.verdict}</h1>
<p>${escapeHtml(status.summary)}
<table><tr><th>Member<th>Role<th>State<th>Lag${rows.join('')}</table>
<p>The dashboard is not part of this installation. <a href="/status">/status</a>, <a href="/events?limit=50">/events</a>,
<a href="/history">/history</a>, <a href="/metrics">/metrics</a>, <a href="/openapi.json">/openapi.json</a>
</html>
`;
}

function escapeHtml(text: string): string {
  return text.replaceAll(/[&<>"]/g, character => `&#${character.charCodeAt(0)};`);
}
