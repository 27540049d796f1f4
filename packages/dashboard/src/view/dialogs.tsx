import type { JSX } from 'preact';
import { dialog, status } from '../state/store.ts';
import { ConfirmDialog } from './confirm-dialog.tsx';
import { MemberDialog } from './member-dialog.tsx';
import { UnlockDialog } from './unlock-dialog.tsx';

/** Renders the open dialog, if any. */
export function Dialogs(): JSX.Element | null {
  const open = dialog.value;
  const cluster = status.value;
  switch (open.kind) {
    case 'none':
      return null;
    case 'unlock':
      return <UnlockDialog next={open.next} why={open.why} />;
    case 'confirm':
      return cluster && <ConfirmDialog key={JSON.stringify(open.operation)} operation={open.operation} status={cluster} />;
    case 'member':
      return cluster && <MemberDialog id={open.id} status={cluster} />;
    default:
      return open satisfies never;
  }
}
