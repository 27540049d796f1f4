// Entry point of the archiver process. It is a separate process so that slow or hung storage blocks nothing else, and it exits when its supervisor does.

import { channel } from '../store/link.ts';
import { parentLink } from '../store/process-link.ts';
import { Archiver } from './archiver.ts';
import type { ArchivedServers, FromArchiver, ToArchiver } from './messages.ts';
import { openPlace } from './open-place.ts';

function main(): void {
  const link = parentLink();
  const control = channel(link, 'control');
  const say = (message: FromArchiver): void => control.send(message);
  let archiver: Archiver | null = null;
  let servers: ArchivedServers;
  link.onClose(() => process.exit(0));
  control.onMessage(message => {
    const said = message as ToArchiver;
    switch (said.kind) {
      case 'begin':
        servers = said.servers;
        openPlace(said.options.to)
          .then(place => {
            archiver = new Archiver(said.options, place, servers, say);
            return archiver.run();
          })
          .catch(fail);
        return;
      case 'servers':
        // This message may arrive while the storage is still being opened, and it is not repeated, so remember it.
        servers = said.servers;
        archiver?.use(servers);
        return;
      case 'stop':
        void (archiver?.stop() ?? Promise.resolve()).finally(() => process.exit(0));
        return;
      default:
        said satisfies never;
    }
  });
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => undefined);
}

function fail(error: Error): void {
  process.stderr.write(`${error.stack ?? error.message}\n`);
  process.exit(1);
}

main();
