// Coordinates the rotation of secrets. Each rotation creates a generation: a numbered set of passwords and an API
// token. The operator copies the new secrets file to every machine, and each machine announces its newest generation
// number through the store. Once all machines have the new generation, the member service on the primary's machine
// activates that generation for the whole cluster. The secrets themselves never pass through the store.

import type { ClusterState, MemberId, UnsavedEvent } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import type { EtcdStore } from '@understudy/store/etcd';
import * as z from 'zod';
import type { MachineSecrets } from './machine-secrets.ts';
import { createUnsavedEvent } from './processes/member-process.ts';
import type { RouterRegistry } from './router-registry.ts';

/** The topic of the store messages in which a member announces its newest generation of secrets. */
const SECRETS_TOPIC = 'secrets';
const POLL_INTERVAL_MS = 1000;

/** The newest generation of secrets that each member or router has. */
type GenerationsByName = ReadonlyMap<string, number>;

/**
 * Returns the newest generation of secrets that any machine has, and the names of the members and routers that still
 * lack it. Returns null if that generation is already in use. A member that has announced nothing, for example because
 * it is unreachable, counts as lacking the generation. Without the new passwords, that member could not log in when it
 * returns.
 */
export function findPendingRotation(
  { members, secretsGeneration = 0 }: Pick<ClusterState, 'members' | 'secretsGeneration'>,
  memberGenerations: GenerationsByName,
  routerGenerations: GenerationsByName,
): { readonly generation: number; readonly machinesWithoutSecrets: readonly string[] } | null {
  const machineGenerations = [
    ...Object.keys(members).map(id => [id, memberGenerations.get(id) ?? 0] as const),
    ...routerGenerations,
  ];
  const generation = Math.max(...machineGenerations.map(([, machineGeneration]) => machineGeneration));
  if (generation <= secretsGeneration) return null;
  return {
    generation,
    machinesWithoutSecrets: machineGenerations
      .flatMap(([name, machineGeneration]) => (machineGeneration < generation ? [name] : []))
      .sort(),
  };
}

interface RotationDeps {
  readonly memberId: MemberId;
  readonly store: EtcdStore;
  readonly secrets: MachineSecrets;
  readonly routers: RouterRegistry;
  readonly onEvent: (event: UnsavedEvent) => void;
}

/**
 * Runs until `signal` is aborted. Announces this member's newest generation of secrets. If this member is the primary,
 * also activates a new generation once all machines have it.
 */
export async function runSecretRotation(
  { memberId, store, secrets, routers, onEvent }: RotationDeps,
  signal: AbortSignal,
): Promise<void> {
  const memberGenerations = new Map<string, number>();
  const unwatch = store.watchTopicMessages(({ topic, from, content }) => {
    if (topic === SECRETS_TOPIC) memberGenerations.set(from, z.number().parse(content ?? 0));
  });
  let lastMessage = '';
  const pollOnce = async (): Promise<void> => {
    // Repeat the announcement at every poll, because etcd deletes an announcement when its lease expires.
    if (secrets.newestGeneration > (store.current.state.secretsGeneration ?? 0))
      await store.publishTopicMessage(SECRETS_TOPIC, memberId, secrets.newestGeneration);
    const { revision, state } = store.current;
    const pendingRotation = findPendingRotation(state, memberGenerations, routers.secretsGenerations);
    // Only the primary activates a generation, and not while the cluster is paused, because a paused agent would not
    // set the roles' new passwords.
    if (pendingRotation === null || state.rule?.primary !== memberId || state.paused) return;
    if (pendingRotation.machinesWithoutSecrets.length > 0) {
      const message = `New passwords for Understudy's own roles (generation ${pendingRotation.generation}) are not in use yet, because some machines lack them. The old ones keep working. Copy secrets.json (for a proxy, proxy-secrets.json) to the machines of ${pendingRotation.machinesWithoutSecrets.join(', ')}.`;
      if (message !== lastMessage) onEvent(createUnsavedEvent('secrets-waiting', memberId, message));
      lastMessage = message;
    } else if (
      (await store.compareAndSwap(revision, { ...state, secretsGeneration: pendingRotation.generation })).kind ===
      'done'
    )
      onEvent(
        createUnsavedEvent(
          'secrets-rotated',
          memberId,
          `All machines have the new passwords for Understudy's own roles and the new API token (generation ${pendingRotation.generation}), and use them from now on.`,
        ),
      );
  };
  while (!signal.aborted) {
    // Errors are ignored here, because an unreachable store is reported elsewhere.
    await pollOnce().catch(() => undefined);
    await sleep(POLL_INTERVAL_MS, signal);
  }
  unwatch();
}
