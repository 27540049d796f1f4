// Entry point of the dashboard. Loads the token, starts polling the API, and renders the page.

import { effect } from '@preact/signals';
import { render } from 'preact';
import { findTokenRefusal, setDefaultToken } from './api/client.ts';
import { loadToken, storeToken, takeTokenFromUrl } from './api/token.ts';
import { startLiveUpdates } from './state/feed.ts';
import { apiToken, askForToken, clusterStatus, connectionState } from './state/store.ts';
import { keepTourAcrossReloads } from './state/tour.ts';
import './style/tokens.css';
import './style/page.css';
import './style/topology.css';
import './style/panels.css';
import './style/dialogs.css';
import './style/tour.css';
import { App, ClientsPage } from './view/app.tsx';

const HEALTH_SYMBOLS = { healthy: '●', degraded: '▲', 'no-primary': '✖', 'no contact': '✖' } as const;

function onTokenRefused(): void {
  apiToken.value = null;
  askForToken('The token was refused.');
}

/** A token from a link or from before a reload may be outdated. Its check ends in `onTokenRefused` if so. */
function adoptToken(token: string | null): void {
  if (token === null) return;
  apiToken.value = token;
  void findTokenRefusal(token);
}

const initialToken = takeTokenFromUrl() ?? loadToken();
apiToken.subscribe(token => {
  storeToken(token);
  setDefaultToken(token, onTokenRefused);
});
adoptToken(initialToken);
window.addEventListener('hashchange', () => adoptToken(takeTokenFromUrl()));

/** Shows the cluster's health in the tab's title, which is visible even when the page is not. */
effect(() => {
  const cluster = clusterStatus.value;
  const health = connectionState.value.kind === 'lost' ? 'no contact' : cluster?.verdict;
  document.title =
    cluster && health ? `${HEALTH_SYMBOLS[health]} ${cluster.cluster}: ${health} · Understudy` : 'Understudy';
});

const hasCluster = !location.pathname.endsWith('/clients');
if (hasCluster) {
  startLiveUpdates();
  keepTourAcrossReloads();
}
render(hasCluster ? <App /> : <ClientsPage />, document.querySelector('#app')!);
