// The bar at the top of the page.

import type { JSX } from 'preact';
import { apiToken, askForToken, clusterStatus, connectionState } from '../state/store.ts';
import { Icon } from './icons.tsx';
import { OperationButton } from './operation-button.tsx';
import { TourButton } from './tour.tsx';

/** Shows the cluster's name, the connection state, and the cluster-wide actions. */
export function PageHeader(): JSX.Element {
  return (
    <header class="top">
      <div class="brand">
        <svg class="mark" viewBox="0 0 32 32" aria-hidden="true">
          <circle class="mark-primary" cx="12.5" cy="13" r="7" />
          <circle class="mark-replica" cx="20.5" cy="19.5" r="6.5" />
        </svg>
        <h1>
          Understudy <span class="cluster-name">{clusterStatus.value?.cluster}</span>
        </h1>
        <ConnectionIndicator />
      </div>
      <ClusterActions />
    </header>
  );
}

function ConnectionIndicator(): JSX.Element {
  const { kind } = connectionState.value;
  const labels = { connecting: 'connecting', live: 'live', lost: 'no contact' } as const;
  return (
    <span class={`live live-${kind}`} role="status">
      {labels[kind]}
    </span>
  );
}

function ClusterActions(): JSX.Element {
  const paused = clusterStatus.value?.paused ?? false;
  return (
    <div class="toolbar" role="toolbar" aria-label="Cluster">
      <TourButton />
      <OperationButton operation={{ kind: 'add-replica' }} icon="plus">
        Add replica
      </OperationButton>
      <OperationButton operation={{ kind: paused ? 'resume' : 'pause' }} icon={paused ? 'play' : 'pause'}>
        {paused ? 'Resume' : 'Pause'}
      </OperationButton>
      <OperationButton operation={{ kind: 'failover', acceptDataLoss: false }} icon="bolt">
        Failover
      </OperationButton>
      <LockButton />
    </div>
  );
}

function LockButton(): JSX.Element {
  if (apiToken.value === null) {
    return (
      <button type="button" class="button button-lock" onClick={() => askForToken()}>
        <Icon name="lock" /> Unlock page
      </button>
    );
  }
  const lock = (): void => {
    apiToken.value = null;
  };
  return (
    <button type="button" class="button button-lock" onClick={lock} title="Forget the token">
      <Icon name="unlock" /> Unlocked
    </button>
  );
}
