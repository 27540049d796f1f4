// Startup of `understudy member`: checks the configuration, locks the directory, waits for the store and then runs the MemberService.

import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';

import { readAdoption } from '../postgres/index.ts';
import type { EtcdStore } from '../store/etcd/store.ts';
import { makeFolder, requireVersion, writeMarker } from '../supervisor/directory.ts';
import { lockDirectory } from '../supervisor/lock.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from '../supervisor/paths.ts';
import { isPortFree } from '../supervisor/ports.ts';
import { requireSettings } from '../supervisor/prepare-cluster.ts';
import { findPrograms } from '../supervisor/programs.ts';
import { removeRuntime } from '../supervisor/runtime-file.ts';
import { readSecrets } from '../supervisor/secrets.ts';
import { agentOptions } from './agent-options.ts';
import { apiTls } from './api-certificate.ts';
import { followEtcdCertificate } from './etcd-certificate.ts';
import { listenAddress } from './listen-address.ts';
import { markerOf } from './marker.ts';
import { beginningOf } from './first-state.ts';
import { MachineSecrets } from './machine-secrets.ts';
import { type Beginning, openStore, waitingWords } from './open-store.ts';
import type { ServiceSettings } from './settings.ts';
import { openWaitingApi } from './waiting-api.ts';
import { openWay } from './way.ts';
import { isReleasedBy, MemberService, type ServiceContext } from './member-service.ts';

/** Runs one member until it is stopped or removed from the cluster. Throws UnderstudyError. */
export async function runMember(config: ServiceSettings, context: ServiceContext, load: () => ServiceSettings): Promise<void> {
  const paths = clusterPaths(config.settings.data);
  const secrets = readSecrets(config.secrets);
  // Validate the API's certificate before changing anything, so that a misconfigured member does not join.
  if (config.httpTls === 'machine' && config.machineTls) apiTls(config.machineTls);
  const programs = await findPrograms(config.settings);
  const { provider, account } = programs;
  await requireSettings(programs, config.settings, config.file);
  requireVersion(paths, provider.version.major, provider.version.text);
  for (const folder of [paths.root, paths.run, paths.log, paths.members]) makeFolder(folder);
  for (const opened of await openWay(account, paths.root))
    context.say(`${opened} was closed to the account ${account?.name}, which runs PostgreSQL: that account can now traverse it.`);
  const lock = lockDirectory(paths.lock);
  try {
    writeMarker(paths, markerOf(config.settings, provider));
    const listenHost = await listenAddress(config.settings.host);
    const agent = agentOptions(config, { paths, secrets, provider, listenHost });
    const store = await firstContact(config, tell => beginningOf(config, { ...programs, paths, agent }, tell, context.stop), context);
    if (!store) return;
    const unfollow = followEtcdCertificate(store, config, message => context.log.warn(message));
    try {
      rmSync(paths.copying, { force: true });
      if (isReleasedBy(store.current.state, [config.name]))
        throw new UnderstudyError('cluster-released', { cluster: config.settings.cluster });
      await requireRoom(paths, config);
      await new MemberService(config, context, {
        paths,
        secrets: new MachineSecrets(config.secrets, store),
        provider,
        listenHost,
        store,
        load,
        check: settings => requireSettings(programs, settings, config.file),
      }).run();
    } finally {
      unfollow();
      await store.close();
    }
  } finally {
    removeRuntime(paths.runtime);
    lock.release();
  }
}

/** Waits for the store, while a temporary API reports the reason for waiting. Returns null if the service is stopped first. */
async function firstContact(
  config: ServiceSettings,
  beginning: (tell: (what: string) => void) => Beginning,
  { stop, say }: ServiceContext,
): Promise<EtcdStore | null> {
  const api = await openWaitingApi(config);
  const tell = (what: string): void => {
    api.tell(what);
    say(`${config.name}: ${what}.`);
  };
  try {
    return await openStore(config, beginning(tell), stop, why => {
      api.tell(why);
      say(waitingWords(config, why));
    });
  } finally {
    await api.close();
  }
}

/** A member without data would clone the primary. Refuse if its port is in use, since the server there may have been meant for adoption. Throws `port-taken`. */
async function requireRoom(paths: ClusterPaths, { name, settings: { host, memberPort: port } }: ServiceSettings): Promise<void> {
  const directory = memberDirectory(paths, name);
  if (existsSync(join(directory, 'data')) || (await readAdoption(directory)) !== null || (await isPortFree(host, port).catch(() => true)))
    return;
  throw new UnderstudyError('port-taken', { port, host, flag: '`memberPort`; `understudy adopt` takes over a PostgreSQL that runs there' });
}
