// The modal frame that all dialogs share.

import type { ComponentChildren, JSX } from 'preact';
import { useLayoutEffect, useRef } from 'preact/hooks';

interface ModalProps {
  readonly title: string;
  readonly onClose: () => void;
  readonly children: ComponentChildren;
}

/** Wraps the native `<dialog>` element, which traps the focus, closes on Escape, and restores the focus afterwards. */
export function Modal({ title, onClose, children }: ModalProps): JSX.Element {
  const element = useRef<HTMLDialogElement>(null);
  // The browser restores the focus only if the dialog closes before it leaves the document.
  useLayoutEffect(() => {
    const dialogElement = element.current!;
    dialogElement.showModal();
    return () => dialogElement.close();
  }, []);
  // The close event fires asynchronously, possibly after this dialog was unmounted and replaced. Calling `onClose` then
  // would close the new dialog.
  const handleClose = (): void => {
    if (element.current) onClose();
  };
  const closeOnBackdropClick = (event: MouseEvent): void => {
    if (event.target === element.current) onClose();
  };
  return (
    <dialog ref={element} aria-labelledby="dialog-title" onClose={handleClose} onClick={closeOnBackdropClick}>
      <div class="dialog-body">
        <h2 id="dialog-title">{title}</h2>
        {children}
      </div>
    </dialog>
  );
}
