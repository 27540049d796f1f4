// `understudy machine chart-task`: the work of the Helm chart's Jobs and of its etcd pods. It is not meant for users.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { ETCD_ROOT_USER, listEtcdMembers } from '@understudy/store/etcd';
import { ensureSecrets, type SecretsRequest } from '../../../kubernetes/secrets.ts';
import { resizeVolumes } from '../../../kubernetes/volumes.ts';
import { planEtcdJoin } from '../../../machine/etcd-join-plan.ts';
import { registerEtcdNode } from '../../../machine/etcd-nodes.ts';
import { readReferencedFile } from '../../../settings/file.ts';
import { readTlsFiles, type TlsFiles } from '../../../settings/service.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';

interface EmptyEtcdNode {
  readonly name: string;
  readonly peerUrl: string;
  readonly endpoints: readonly string[];
  readonly tls: TlsFiles;
  readonly passwordFile: string;
}

type Task =
  | ({ readonly kind: 'secrets'; readonly rolesFile?: string } & Omit<SecretsRequest, 'roles'>)
  | { readonly kind: 'volumes'; readonly statefulSets: readonly string[]; readonly size: string }
  | ({ readonly kind: 'etcd' } & EmptyEtcdNode);

export async function run(
  { terminal }: CommandContext,
  options: CommonCliOptions & { readonly task: string },
): Promise<ExitCode> {
  const task = JSON.parse(options.task) as Task;
  const print = (line: string): void => terminal.out(`${line}\n`);
  switch (task.kind) {
    case 'secrets': {
      // The roles come in a file, because an argument has at most 128 kB.
      const roles = task.rolesFile === undefined ? undefined : JSON.parse(await readReferencedFile(task.rolesFile));
      await ensureSecrets({ ...task, roles }, print);
      break;
    }
    case 'volumes':
      for (const name of task.statefulSets) await resizeVolumes(name, task.size, print);
      break;
    case 'etcd':
      print(await prepareEtcdNode(task));
      break;
    default:
      throw new Error(`the chart is newer than the image: ${JSON.stringify(task satisfies never)}`);
  }
  return EXIT_CODES.ok;
}

/** Registers a node anew if it has lost its volume. Returns the node's `initial-cluster-state`. */
async function prepareEtcdNode(node: EmptyEtcdNode): Promise<'new' | 'existing'> {
  const login = { user: ETCD_ROOT_USER, password: await readReferencedFile(node.passwordFile) };
  const credentials = { tls: await readTlsFiles(node.tls), login };
  const plan = planEtcdJoin({ ...node, hasData: false }, await listEtcdMembers(node.endpoints, credentials), true);
  if (plan.kind !== 'join-existing') return 'new';
  await registerEtcdNode(node.endpoints, credentials, node.peerUrl, plan);
  return 'existing';
}
