// Controls a member's agent process from its parent: starts the agent, gives it access to the cluster state store over
// IPC, and forwards control messages.

import { join } from 'node:path';
import type { AgentOptions, MessageFromAgent, MessageToAgent } from '@understudy/agent';
import { openMachineFiles, serveMachineFiles } from '@understudy/agent';
import type { MemberReport, MemberSpec, PostgresSettings, Store, UnsavedEvent } from '@understudy/core/cluster';
import { type IpcLink, openChannel, serveStore } from '@understudy/store';
import type { AlarmSetter } from '../../status/alarms.ts';
import { SupervisedProcess, type SupervisedProcessOptions } from './supervised-process.ts';

export interface MemberProcessOptions extends Pick<SupervisedProcessOptions, 'onObstacle'> {
  readonly spec: MemberSpec;
  readonly agent: AgentOptions;
  readonly store: Store;
  readonly logDirectory: string;
  /** Called with each report before the store gets it, so that health checks do not depend on the store. */
  readonly onReport: (report: MemberReport) => void;
  readonly onEvent: (event: UnsavedEvent) => void;
  readonly setAlarm: AlarmSetter;
  /** Called when the agent exits unexpectedly. */
  readonly onAgentExit: () => void;
}

/**
 * Runs the agent process of one member, and restarts the agent whenever it dies. PostgreSQL keeps running in the
 * meantime, and the new agent attaches to the running postmaster.
 */
export class MemberProcess {
  readonly #options: MemberProcessOptions;
  readonly #child: SupervisedProcess;
  #controlChannel: IpcLink | null = null;
  #agentOptions: AgentOptions;

  constructor(options: MemberProcessOptions) {
    this.#options = options;
    this.#agentOptions = options.agent;
    const { spec, onEvent, onAgentExit } = options;
    this.#child = new SupervisedProcess({
      name: `agent ${spec.id}`,
      programPath: 'agent/main',
      logFile: join(options.logDirectory, `${spec.id}.log`),
      onStart: (link, pid) => this.#onStart(link, pid),
      onObstacle: options.onObstacle,
      onExit: cause => {
        onAgentExit();
        onEvent(
          createUnsavedEvent(
            'agent-exited',
            spec.id,
            `The agent of ${spec.id}, the Understudy process that manages its PostgreSQL, exited (${cause}) and is restarted. PostgreSQL itself is not stopped.`,
          ),
        );
      },
    });
  }

  get pid(): number | null {
    return this.#child.pid;
  }

  /**
   * Notifies the agent that the routers are drained for the switchover `intentId`: no router has an open transaction on
   * the primary.
   */
  notifyDrained(intentId: string): void {
    this.#controlChannel?.send({ kind: 'drained', intentId } satisfies MessageToAgent);
  }

  /** Sends these PostgreSQL settings to the running agent, and keeps them for when the agent is restarted. */
  setSettings(postgres: PostgresSettings): void {
    this.#agentOptions = { ...this.#agentOptions, postgres };
    this.#controlChannel?.send({ kind: 'settings', postgres } satisfies MessageToAgent);
  }

  /**
   * Sends new passwords for Understudy's roles to the running agent, and keeps them for when the agent is restarted.
   */
  setCredentials(credentials: AgentOptions['credentials']): void {
    this.#agentOptions = { ...this.#agentOptions, credentials };
    this.#controlChannel?.send({ kind: 'credentials', credentials } satisfies MessageToAgent);
  }

  /** Makes an idle agent observe and report at once. */
  wake(): void {
    this.#controlChannel?.send({ kind: 'wake' } satisfies MessageToAgent);
  }

  /** Stops the agent from making further decisions. PostgreSQL keeps running until `stop`. */
  stopDecisions(): void {
    this.#controlChannel?.send({ kind: 'retire' } satisfies MessageToAgent);
  }

  /** Shuts PostgreSQL down cleanly and stops the agent. */
  async stop(timeoutMs: number): Promise<void> {
    this.#controlChannel?.send({ kind: 'stop', timeoutMs } satisfies MessageToAgent);
    // When the timeout expires, the agent stops its server by force. The extra time lets the agent do that, so that
    // only a stuck agent is killed.
    await this.#child.stop(timeoutMs + 5000);
    for (const code of ['agent-failing', 'data-unreadable'] as const)
      this.#options.setAlarm(code, this.#options.spec.id, null);
  }

  #onStart(link: IpcLink, pid: number): void {
    const { spec, store, onEvent, setAlarm } = this.#options;
    const control = openChannel(link, 'control');
    this.#controlChannel = control;
    let hasFailed = false;
    control.onMessage(message => {
      const received = message as MessageFromAgent;
      switch (received.kind) {
        case 'event':
          onEvent(received.event);
          return;
        case 'data-unreadable':
          setAlarm('data-unreadable', spec.id, received.why === null ? null : { why: received.why });
          return;
        case 'stopping':
          this.#child.extendStopTimeout();
          return;
        case 'failed':
          hasFailed = true;
          setAlarm('agent-failing', spec.id, { why: received.message });
          return;
        // These messages need no handling. To detect that a member was removed, the parent watches the cluster state
        // instead.
        case 'left':
        case 'stopped':
          return;
        default:
          received satisfies never;
      }
    });
    const onReport = (report: MemberReport): void => {
      // An agent that has failed can still send a report before it exits.
      if (!hasFailed) setAlarm('agent-failing', spec.id, null);
      this.#options.onReport(report);
    };
    serveStore(store, openChannel(link, 'store'), { id: spec.id, onReport });
    serveMachineFiles(openMachineFiles(this.#agentOptions), openChannel(link, 'files'));
    control.send({ kind: 'begin', options: this.#agentOptions } satisfies MessageToAgent);
    onEvent(createUnsavedEvent('agent-started', spec.id, `The agent of ${spec.id} started (process ${pid}).`));
  }
}

/**
 * Creates an event for the event log, with the current time. Its election term is null and its `inputs` (the data
 * behind a decision) are empty.
 */
export function createUnsavedEvent(
  kind: UnsavedEvent['kind'],
  member: UnsavedEvent['member'],
  message: string,
): UnsavedEvent {
  return { kind, member, message, term: null, atMs: Date.now(), inputs: {} };
}
