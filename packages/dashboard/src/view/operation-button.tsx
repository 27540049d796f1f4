// The button that starts an operation on the cluster.

import type { ComponentChildren, JSX } from 'preact';
import type { DashboardOperation } from '../api/operation.ts';
import { apiToken, clusterStatus, requestOperation } from '../state/store.ts';
import { Icon, type IconName } from './icons.tsx';

interface OperationButtonProps {
  readonly operation: DashboardOperation;
  /** Null where there is no room for one. */
  readonly icon: IconName | null;
  /** The accessible name, if the content does not give it. */
  readonly label?: string;
  readonly children: ComponentChildren;
}

/** On a locked page, the button is greyed out and shows a lock, and a click asks for the token. */
export function OperationButton({ operation, icon, label, children }: OperationButtonProps): JSX.Element {
  const isLocked = apiToken.value === null;
  // A button without text keeps its icon, which alone says what it does.
  const showsLock = isLocked && Boolean(children);
  return (
    <button
      type="button"
      class={isLocked ? 'button button-locked' : 'button'}
      aria-label={label}
      title={isLocked ? 'Unlock the page to use this' : label}
      disabled={clusterStatus.value === null}
      onClick={() => requestOperation(operation)}
    >
      {icon !== null && <Icon name={showsLock ? 'lock' : icon} />} {children}
    </button>
  );
}
