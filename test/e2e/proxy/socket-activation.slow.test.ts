import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, openSync, rmSync, writeFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { createSecrets } from '../../../packages/server/src/cluster-dir/secrets.ts';
import {
  type BoundAddress,
  type BoundSocketHandle,
  bindSocketHandle,
} from '../../../packages/server/src/proxy-process/workers/bound-handle.ts';
import { EtcdStore } from '../../../packages/store/src/etcd/store.ts';
import { threeMembers } from '../../../packages/store/test/fixture.ts';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { freePort } from '../../support/free-port.ts';
import { preload } from '../../support/preload.ts';
import { type ProcessResult, waitForExit } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

const TIMEOUT_MS = 60_000;
/** An SSLRequest message, and the response that declines TLS. */
const SSL_REQUEST = Buffer.from([0, 0, 0, 8, 4, 210, 22, 47]);
const NO_TLS = 'N';

interface Service {
  readonly child: ChildProcess;
  readonly ended: Promise<ProcessResult>;
}

/**
 * Starts `understudy proxy --config` as a systemd socket unit does. Its servers do not exist; these tests only need the
 * proxy to respond.
 */
describe.runIf(has('etcd'))('a socket-activated proxy', () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-socket-'));
  let etcd: EtcdCluster;

  beforeAll(async () => {
    etcd = await EtcdCluster.start(1);
    const options = {
      endpoints: etcd.endpoints,
      prefix: '/understudy/main/',
      tls: null,
      login: null,
      attemptTimeoutMs: 1000,
    };
    await (await EtcdStore.open(options, threeMembers))?.close();
    await createSecrets(join(directory, 'secrets.json'));
    const written = { name: 'p1', data: 'data', host: '127.0.0.1', port: await freePort(), secrets: 'secrets.json' };
    writeFileSync(join(directory, 'proxy.yaml'), JSON.stringify({ ...written, etcd: { endpoints: etcd.endpoints } }));
  });
  afterAll(async () => {
    await etcd.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  /** Starts the proxy with `fd` as descriptor 3, and with LISTEN_PID and LISTEN_FDS set for exactly that process. */
  function start(fd: number, workers: number): Service {
    const script = 'LISTEN_PID=$$ LISTEN_FDS=1 exec "$0" "$@"';
    const child = spawn('sh', ['-c', script, process.execPath, UNDERSTUDY_BIN, 'proxy', '--config', 'proxy.yaml'], {
      cwd: directory,
      env: { ...process.env, NO_COLOR: '1', UNDERSTUDY_PROXY_WORKERS: String(workers) },
      stdio: ['ignore', 'pipe', 'pipe', fd],
    });
    return { child, ended: waitForExit(child, null, TIMEOUT_MS) };
  }

  it.each([
    [1, true],
    [2, true],
    [2, false],
  ])(
    'with %i workers serves clients that connected while it was stopped (private API: %s)',
    async (workers, hasPrivateApi) => {
      if (!hasPrivateApi) preload("import net from 'node:net'; delete net._createServerHandle;");
      const { handle, port } = bindPort();
      const first = start(handle.fd, workers);
      await waitForStderr(first.child, `Proxy p1 listens on port ${port}, which systemd holds open`);
      expect(await readResponse(sendSslRequest(port))).toBe(NO_TLS);
      first.child.kill('SIGTERM');
      expect(await first.ended).toMatchObject({ code: 0, stdout: '' });

      const waiting = sendSslRequest(port);
      await once(waiting, 'connect');
      const response = readResponse(waiting);
      const second = start(handle.fd, workers);
      expect(await response).toBe(NO_TLS);
      expect(await readResponse(sendSslRequest(port))).toBe(NO_TLS);
      second.child.kill('SIGTERM');
      expect((await second.ended).code).toBe(0);
    },
  );

  it('reports a descriptor that is not a listening socket', async () => {
    const file = start(openSync(join(directory, 'proxy.yaml'), 'r'), 1);
    const outcome = await file.ended;
    expect(outcome.code).toBe(1);
    expect(outcome.stderr).toContain('Cannot listen on the socket from systemd: descriptor 3 is not a TCP socket');
    expect(outcome.stderr).toContain('ListenStream=');

    const { handle, port } = bindPort();
    const running = start(handle.fd, 1);
    await waitForStderr(running.child, 'listens on port');
    const connected = sendSslRequest(port);
    await once(connected, 'connect');
    const connection = start((connected as unknown as { _handle: BoundSocketHandle })._handle.fd, 1);
    expect((await connection.ended).stderr).toContain('descriptor 3 is a connection, not a port');
    running.child.kill('SIGTERM');
    await running.ended;
  });
});

/** Binds a port in this process, which never accepts connections on it. */
function bindPort(): { handle: BoundSocketHandle; port: number } {
  const handle = bindSocketHandle('127.0.0.1', 0, 4);
  onTestFinished(() => handle.close());
  const at: Partial<BoundAddress> = {};
  handle.getsockname(at);
  return { handle, port: at.port! };
}

function sendSslRequest(port: number): Socket {
  const socket = connect(port, '127.0.0.1');
  onTestFinished(() => void socket.destroy());
  socket.write(SSL_REQUEST);
  return socket;
}

async function readResponse(socket: Socket): Promise<string> {
  const [data] = (await once(socket, 'data', { signal: AbortSignal.timeout(TIMEOUT_MS) })) as [Buffer];
  return data.toString();
}

/** Resolves when the program's stderr contains `expected`. Rejects if the program exits first. */
function waitForStderr(child: ChildProcess, expected: string): Promise<void> {
  return new Promise((resolve, reject) => {
    let text = '';
    child.stderr?.on('data', (data: Buffer) => {
      text += data.toString();
      if (text.includes(expected)) resolve();
    });
    child.once('close', () => reject(new Error(`the process exited with this output: ${text}`)));
  });
}
