// Entry point of the archiver process. The archiver is a separate process so that slow or hung storage blocks nothing
// else. The process exits when its supervisor exits.

import { confineRootFileAccess } from '@understudy/os';
import { createLinkToParent, openChannel } from '@understudy/store';
import { Archiver } from './archiver.ts';
import type { ArchiverTopology, MessageFromArchiver, MessageToArchiver } from './messages.ts';
import { openArchiveStorage } from './storage/open.ts';

function main(): void {
  const link = createLinkToParent();
  const control = openChannel(link, 'control');
  const send = (message: MessageFromArchiver): void => control.send(message);
  let archiver: Archiver | null = null;
  let servers: ArchiverTopology;
  link.onClose(() => process.exit(0));
  control.onMessage(message => {
    const command = message as MessageToArchiver;
    switch (command.kind) {
      case 'begin':
        servers = command.servers;
        confineRootFileAccess()
          .then(() => openArchiveStorage(command.options.location, command.options.keyFile, { onHungCall: killSelf }))
          .then(storage => {
            archiver = new Archiver(command.options, storage, servers, send);
            return archiver.run();
          })
          .catch(exitWithError);
        return;
      case 'servers':
        // This message may arrive before the archiver exists, while the storage is still being opened. The supervisor
        // does not send it again, so keep the list for the archiver's constructor.
        servers = command.servers;
        archiver?.updateTopology(servers);
        return;
      case 'stop':
        void (archiver?.stop() ?? Promise.resolve()).finally(() => process.exit(0));
        return;
      default:
        command satisfies never;
    }
  });
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => undefined);
}

/** Only a new process gets rid of a hung file system call. `process.exit` would wait for the call's thread. */
function killSelf(error: Error): void {
  process.stderr.write(`${error.message}; the archiver restarts\n`, () => process.kill(process.pid, 'SIGKILL'));
}

function exitWithError(error: Error): void {
  process.stderr.write(`${error.stack ?? error.message}\n`);
  process.exit(1);
}

main();
