import { join } from 'node:path';
import type { EventDraft, MemberSpec, PostgresSettings, Store } from '@understudy/core/cluster';
import type { AgentOptions, FromAgent, ToAgent } from '../agent/messages.ts';
import { channel, type Link } from '../store/link.ts';
import { serveStore } from '../store/serve.ts';
import { Child } from './child.ts';

export interface MemberProcessOptions {
  readonly spec: MemberSpec;
  readonly agent: AgentOptions;
  /** Settings of PostgreSQL that apply unless the operator sets them. */
  readonly inherited?: PostgresSettings | undefined;
  readonly store: Store;
  readonly logDirectory: string;
  readonly onEvent: (event: EventDraft) => void;
  /** Its server goes on without it. */
  readonly onReleased: () => void;
  /** The agent has ended by itself. */
  readonly onEnded: () => void;
}

/** The agent process of one member: started again when it dies; PostgreSQL outlives it and is adopted. */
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

  /** No router has a transaction open on the primary any more, for this switchover. */
  drained(intentId: string): void {
    this.#control?.send({ kind: 'drained', intentId } satisfies ToAgent);
  }

  /** Has the agent, and those that are started after it, take on these settings of PostgreSQL. */
  useSettings(settings: PostgresSettings): void {
    const postgres = { ...this.#options.inherited, ...settings };
    this.#agent = { ...this.#agent, postgres };
    this.#control?.send({ kind: 'settings', postgres } satisfies ToAgent);
  }

  /** The same for the passwords of the cluster's own roles. */
  useCredentials(credentials: AgentOptions['credentials']): void {
    this.#agent = { ...this.#agent, credentials };
    this.#control?.send({ kind: 'credentials', credentials } satisfies ToAgent);
  }

  /** The agent decides nothing more; PostgreSQL goes on until `stop`. */
  retire(): void {
    this.#control?.send({ kind: 'retire' } satisfies ToAgent);
  }

  /** Shuts PostgreSQL down cleanly and ends the agent. */
  async stop(deadlineMs: number): Promise<void> {
    this.#control?.send({ kind: 'stop', deadlineMs } satisfies ToAgent);
    // The agent fences at its deadline; only an agent that is itself stuck is killed, after that.
    await this.#child.stop(deadlineMs + 5000);
  }

  /** Ends the agent, and leaves PostgreSQL running. */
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
        // That a member has left is seen in the state.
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

export function draft(kind: EventDraft['kind'], member: EventDraft['member'], message: string): EventDraft {
  return { kind, member, message, term: null, atMs: Date.now(), inputs: {} };
}
