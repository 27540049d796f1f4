// Plans the steps of `understudy machine join` and `machine replace`: file permissions, etcd membership and systemd
// units.

import { chmodSync, existsSync, mkdirSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import type { EtcdJoinPlan } from './etcd-join-plan.ts';
import { joinEtcd, planEtcdNode } from './etcd-nodes.ts';
import type { EtcdNode, Machine } from './files.ts';
import {
  checkUnitFiles,
  findInactiveServices,
  hasSystemd,
  installUnits,
  serviceNames,
  startServices,
} from './systemd.ts';

/** A pending change to the machine. */
export interface MachineStep {
  readonly description: string;
  run(): void | Promise<void>;
}

export interface JoinPlan {
  /** The steps in execution order. Empty if the machine is already set up. */
  readonly steps: readonly MachineStep[];
  /** Notes about what the operator must do manually. */
  readonly remarks: readonly string[];
}

const TRAVERSABLE_MODE = 0o711;

/**
 * Returns the steps that remain for this machine to join its cluster. Joining is idempotent: a completed step is not
 * planned again. `mayReplace` allows replacing a permanently lost machine. Throws `node-taken`.
 */
export async function planJoin(machine: Machine, mayReplace: boolean): Promise<JoinPlan> {
  const { components, node } = machine;
  const step = await planEtcdNode(machine, mayReplace);
  if (step.kind === 'taken')
    throw new UnderstudyError('node-taken', { name: step.by.name ?? '', url: step.by.peerURLs[0] ?? '' });
  const before = [...fileSteps(machine), ...(node && step.kind === 'enter' ? [nodeStep(machine, node, step)] : [])];
  if (!hasSystemd())
    return {
      steps: before,
      remarks: components.map(
        component => `There is no systemd here. In ${machine.directory}: ${startCommand(component)}`,
      ),
    };
  const { missing, different } = checkUnitFiles(components);
  const inactive = findInactiveServices(serviceNames(components));
  return {
    steps: [
      ...before,
      ...(missing.length > 0
        ? [{ description: `Put ${missing.join(', ')} into /etc/systemd/system.`, run: () => installUnits(missing) }]
        : []),
      ...(inactive.length > 0
        ? [{ description: `Start ${inactive.join(', ')}, now and at boot.`, run: () => startServices(inactive) }]
        : []),
    ],
    remarks: different.map(
      name => `/etc/systemd/system/${name} differs from this release's version and was left unchanged.`,
    ),
  };
}

/** Returns the steps that make the secret files readable only by their owner (copying may have loosened their mode), and that create the parent of the data directories with a mode that lets PostgreSQL's account traverse it. */
function fileSteps({ directory, node }: Machine): readonly MachineStep[] {
  const exposed = ['machine.key', 'secrets.json']
    .map(name => join(directory, name))
    .filter(path => existsSync(path) && (statSync(path).mode & 0o077) !== 0);
  const data = node === null ? null : dirname(node.dataDirectory);
  return [
    ...(exposed.length > 0
      ? [
          {
            description: `Close ${exposed.join(', ')} to others.`,
            run: () => exposed.forEach(path => chmodSync(path, 0o600)),
          },
        ]
      : []),
    ...(data !== null && !existsSync(data) ? [{ description: `Make ${data}.`, run: () => makeDirectory(data) }] : []),
  ];
}

function makeDirectory(path: string): void {
  mkdirSync(path, { recursive: true });
  chmodSync(path, TRAVERSABLE_MODE);
}

function nodeStep(machine: Machine, node: EtcdNode, step: Extract<EtcdJoinPlan, { kind: 'enter' }>): MachineStep {
  const { remove, add } = step;
  const instead = remove
    ? ` in the place of ${remove.name || 'one'} at ${remove.peerURLs.join(', ')}, which is taken out`
    : '';
  const description = add
    ? `Make ${node.name} a node of the etcd that runs${instead}.`
    : `Have ${node.name} begin as a node of the etcd that runs.`;
  return { description, run: () => joinEtcd(machine, node, step) };
}

function startCommand(component: Machine['components'][number]): string {
  return component === 'etcd' ? 'etcd --config-file etcd.yaml' : `understudy ${component} --config ${component}.yaml`;
}
