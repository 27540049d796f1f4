import { expect, onTestFinished, test, vi } from 'vitest';
import { until } from '../../../test/support/wait.ts';
import { testDirectory } from '../../store/test/fixture.ts';
import { Archiver } from '../src/archiver.ts';
import type { MessageFromArchiver } from '../src/messages.ts';
import { DirectoryStorage } from '../src/storage/directory.ts';
import { buildArchiverOptions } from './integration/archiver-fixture.ts';

const HOUR_MS = 3_600_000;

test('a primary that is starting is no failing archive, but one that runs and refuses the archiver is', async () => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval', 'performance'] });
  onTestFinished(() => void vi.useRealTimers());
  const storage = new DirectoryStorage(testDirectory());
  // Nothing listens on this port.
  const topology = { primary: { id: 'n1', host: '127.0.0.1', port: 1, isLocal: true }, replicas: [] };
  const messages: MessageFromArchiver[] = [];
  const archiver = new Archiver(buildArchiverOptions(testDirectory(), storage), storage, topology, message =>
    messages.push(message),
  );
  const takeNews = (): ReadonlySet<string> =>
    new Set(
      messages
        .splice(0)
        .map(each => (each.kind === 'event' ? each.event.kind : (each.status.alarm ?? each.status.state))),
    );
  void archiver.run();
  onTestFinished(() => archiver.stop());
  await until('a refused connection', async () => takeNews().has('failing'));

  archiver.updateTopology({ ...topology, isPrimaryStarting: true });
  vi.advanceTimersByTime(HOUR_MS);
  expect(takeNews()).toEqual(new Set(['starting']));

  archiver.updateTopology(topology);
  vi.advanceTimersByTime(HOUR_MS);
  expect(takeNews()).toContain('archive-failing');
});
