// Entry point of the dashboard. Loads the token, starts polling the API, and renders the page.

import { effect } from '@preact/signals';
import { render } from 'preact';
import { setDefaultToken } from './api/client.ts';
import { loadToken, takeTokenFromUrl } from './api/token.ts';
import { startLiveUpdates } from './state/feed.ts';
import { apiToken, clusterStatus } from './state/store.ts';
import './style/tokens.css';
import './style/page.css';
import './style/topology.css';
import './style/panels.css';
import './style/dialogs.css';
import './style/tour.css';
import { App, ClientsPage } from './view/app.tsx';

const HEALTH_SYMBOLS = { healthy: '●', degraded: '▲', 'no-primary': '✖' } as const;

apiToken.value = takeTokenFromUrl() ?? loadToken();
effect(() => setDefaultToken(apiToken.value));
window.addEventListener('hashchange', () => {
  apiToken.value = takeTokenFromUrl() ?? apiToken.value;
});

/** Shows the cluster's health in the tab's title, which is visible even when the page is not. */
effect(() => {
  const cluster = clusterStatus.value;
  document.title = cluster
    ? `${HEALTH_SYMBOLS[cluster.verdict]} ${cluster.cluster}: ${cluster.verdict} · Understudy`
    : 'Understudy';
});

const hasCluster = !location.pathname.endsWith('/clients');
if (hasCluster) startLiveUpdates();
render(hasCluster ? <App /> : <ClientsPage />, document.querySelector('#app')!);
