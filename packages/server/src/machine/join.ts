// Plans the steps of `understudy machine join` and `machine replace`: file permissions, etcd membership and systemd units.

import { chmodSync, existsSync, mkdirSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { enterEtcd, planNode } from './etcd-nodes.ts';
import type { EtcdStep } from './etcd-step.ts';
import type { EtcdNode, Machine } from './files.ts';
import { hasSystemd, idleServices, installUnits, servicesOf, startServices, unitFiles } from './systemd.ts';

/** A pending change to the machine. */
export interface Step {
  readonly what: string;
  do(): void | Promise<void>;
}

export interface JoinPlan {
  /** The steps in execution order. Empty if the machine is already set up. */
  readonly steps: readonly Step[];
  /** Notes about what the operator must do manually. */
  readonly remarks: readonly string[];
}

const PASSABLE = 0o711;

/** Returns the steps that remain for this machine to join its cluster. Joining is idempotent: a completed step is not planned again. `mayReplace` allows replacing a permanently lost machine. Throws `node-taken`. */
export async function planJoin(machine: Machine, mayReplace: boolean): Promise<JoinPlan> {
  const { parts, node } = machine;
  const step = await planNode(machine, mayReplace);
  if (step.kind === 'taken') throw new UnderstudyError('node-taken', { name: step.by.name ?? '', url: step.by.peerURLs[0] ?? '' });
  const before = [...fileSteps(machine), ...(node && step.kind === 'enter' ? [nodeStep(machine, node, step)] : [])];
  if (!hasSystemd())
    return { steps: before, remarks: parts.map(part => `There is no systemd here. In ${machine.directory}: ${commandOf(part)}`) };
  const { missing, different } = unitFiles(parts);
  const idle = idleServices(servicesOf(parts));
  return {
    steps: [
      ...before,
      ...(missing.length > 0 ? [{ what: `Put ${missing.join(', ')} into /etc/systemd/system.`, do: () => installUnits(missing) }] : []),
      ...(idle.length > 0 ? [{ what: `Start ${idle.join(', ')}, now and at boot.`, do: () => startServices(idle) }] : []),
    ],
    remarks: different.map(name => `/etc/systemd/system/${name} differs from this release's version and was left unchanged.`),
  };
}

/** Makes the secret files readable only by root, however they were copied, and creates the parent of the data directories so that PostgreSQL's account can traverse it. */
function fileSteps({ directory, node }: Machine): readonly Step[] {
  const open = ['machine.key', 'secrets.json']
    .map(name => join(directory, name))
    .filter(path => existsSync(path) && (statSync(path).mode & 0o077) !== 0);
  const data = node === null ? null : dirname(node.dataDirectory);
  return [
    ...(open.length > 0 ? [{ what: `Close ${open.join(', ')} to others.`, do: () => open.forEach(path => chmodSync(path, 0o600)) }] : []),
    ...(data !== null && !existsSync(data) ? [{ what: `Make ${data}.`, do: () => makeDirectory(data) }] : []),
  ];
}

function makeDirectory(path: string): void {
  mkdirSync(path, { recursive: true });
  chmodSync(path, PASSABLE);
}

function nodeStep(machine: Machine, node: EtcdNode, step: Extract<EtcdStep, { kind: 'enter' }>): Step {
  const { remove, add } = step;
  const instead = remove ? ` in the place of ${remove.name || 'one'} at ${remove.peerURLs.join(', ')}, which is taken out` : '';
  const what = add
    ? `Make ${node.name} a node of the etcd that runs${instead}.`
    : `Have ${node.name} begin as a node of the etcd that runs.`;
  return { what, do: () => enterEtcd(machine, node, step) };
}

function commandOf(part: Machine['parts'][number]): string {
  return part === 'etcd' ? 'etcd --config-file etcd.yaml' : `understudy ${part} --config ${part}.yaml`;
}
