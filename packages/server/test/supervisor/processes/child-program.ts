// A child process for the tests of SupervisedProcess. It writes output, crashes or exits as instructed over IPC.

import { createLinkToParent } from '../../../../store/src/process-link.ts';

createLinkToParent();
process.on('message', (message: { kind: string; bytes?: number }) => {
  switch (message.kind) {
    case 'talk':
      process.stdout.write('x'.repeat(message.bytes ?? 0));
      process.send?.('talked');
      return;
    case 'crash':
      process.exit(3);
      return;
    case 'end':
      process.disconnect?.();
      return;
    default:
  }
});
process.once('disconnect', () => process.exit(0));
process.send?.('up');
