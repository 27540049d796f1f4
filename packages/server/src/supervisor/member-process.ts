// The parent's handle on a member's agent process: starts it, serves it the store over IPC and forwards control messages.

import { join } from 'node:path';
import type { EventDraft, MemberSpec, PostgresSettings, Store } from '@understudy/core/cluster';
import type { AgentOptions, FromAgent, ToAgent } from '../agent/messages.ts';
import { channel, type Link } from '../store/link.ts';
import { serveStore } from '../store/serve.ts';
import { Child } from './child.ts';

export interface MemberProcessOptions {
  readonly spec: MemberSpec;
  readonly agent: AgentOptions;
  /** PostgreSQL settings that apply unless the operator overrides them. */
  readonly inherited?: PostgresSettings | undefined;
  readonly store: Store;
  readonly logDirectory: string;
  readonly onEvent: (event: EventDraft) => void;
  /** Called when the member was released and its server runs on without the agent. */
  readonly onReleased: () => void;
  /** Called when the agent exits unexpectedly. */
  readonly onEnded: () => void;
}

/** The agent process of one member, restarted whenever it dies. PostgreSQL outlives the agent, and the next agent adopts it. */
export class MemberProcess {
  readonly #options: MemberProcessOptions;
  readonly #child: Child;
  #control: Link | null = null;
  #agent: AgentOptions;

  constructor(options: MemberProcessOptions) {
    this.#options = options;
    this.#agent = { ...options.agent, postgres: { ...options.inherited, ...options.agent.postgres } };
    const { spec, onEvent, onEnded } = options;
    this.#child = new Child({
      name: `agent ${spec.id}`,
      entry: 'agent/main',
      logFile: join(options.logDirectory, `${spec.id}.log`),
      onStart: (link, pid) => this.#begin(link, pid),
      onExit: cause => {
        onEnded();
        onEvent(draft('agent-exited', spec.id, `The agent of ${spec.id} exited (${cause}), and is restarting.`));
      },
    });
  }

  get pid(): number | null {
    return this.#child.pid;
  }

  /** Notifies the agent that no router has an open transaction on the primary for this switchover. */
  drained(intentId: string): void {
    this.#control?.send({ kind: 'drained', intentId } satisfies ToAgent);
  }

  /** Applies these PostgreSQL settings to the running agent and to any restarted one. */
  useSettings(settings: PostgresSettings): void {
    const postgres = { ...this.#options.inherited, ...settings };
    this.#agent = { ...this.#agent, postgres };
    this.#control?.send({ kind: 'settings', postgres } satisfies ToAgent);
  }

  /** Applies new passwords for Understudy's roles to the running agent and to any restarted one. */
  useCredentials(credentials: AgentOptions['credentials']): void {
    this.#agent = { ...this.#agent, credentials };
    this.#control?.send({ kind: 'credentials', credentials } satisfies ToAgent);
  }

  /** Stops the agent from making further decisions. PostgreSQL keeps running until `stop`. */
  retire(): void {
    this.#control?.send({ kind: 'retire' } satisfies ToAgent);
  }

  /** Shuts PostgreSQL down cleanly and stops the agent. */
  async stop(deadlineMs: number): Promise<void> {
    this.#control?.send({ kind: 'stop', deadlineMs } satisfies ToAgent);
    // The agent fences its server when the timeout expires. The extra time ensures that only a stuck agent is killed.
    await this.#child.stop(deadlineMs + 5000);
  }

  /** Kills the agent and leaves PostgreSQL running. */
  async abandon(): Promise<void> {
    await this.#child.stop(0);
  }

  #begin(link: Link, pid: number): void {
    const { spec, store, onEvent, onReleased } = this.#options;
    const control = channel(link, 'control');
    this.#control = control;
    control.onMessage(message => {
      const said = message as FromAgent;
      switch (said.kind) {
        case 'event':
          onEvent(said.event);
          return;
        case 'released':
          onReleased();
          return;
        case 'failed':
          onEvent(draft('alarm', spec.id, said.message));
          return;
        // A member's departure is detected from the cluster state.
        case 'left':
        case 'stopped':
          return;
        default:
          said satisfies never;
      }
    });
    serveStore(store, channel(link, 'store'));
    control.send({ kind: 'begin', options: this.#agent } satisfies ToAgent);
    onEvent(draft('agent-started', spec.id, `The agent of ${spec.id} started (process ${pid}).`));
  }
}

/** Creates an event with the current time, no term and no inputs. */
export function draft(kind: EventDraft['kind'], member: EventDraft['member'], message: string): EventDraft {
  return { kind, member, message, term: null, atMs: Date.now(), inputs: {} };
}
