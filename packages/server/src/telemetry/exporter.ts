// Batches spans and exports them to an OpenTelemetry collector.

import { encodeOtlpRequest } from './otlp.ts';
import type { TraceSettings } from './settings.ts';
import type { Span } from './spans.ts';

/** Maximum number of queued spans. Further spans are dropped and counted. */
const QUEUE_LIMIT = 2048;
const FLUSH_INTERVAL_MS = 1000;
const REQUEST_TIMEOUT_MS = 5000;

/**
 * Sends spans to an OTLP receiver over HTTP, one request at a time. Tracing must never delay anything, so spans that
 * cannot be sent are dropped.
 */
export class TraceExporter {
  readonly #settings: TraceSettings;
  readonly #version: string;
  readonly #warn: (message: string) => void;
  readonly #timer: NodeJS.Timeout;
  #queue: Span[] = [];
  #dropped = 0;
  #sending: Promise<void> | null = null;
  #isHealthy = true;

  constructor(settings: TraceSettings, version: string, warn: (message: string) => void) {
    this.#settings = settings;
    this.#version = version;
    this.#warn = warn;
    this.#timer = setInterval(() => void this.flush(), FLUSH_INTERVAL_MS).unref();
  }

  add(spans: readonly Span[]): void {
    const capacity = QUEUE_LIMIT - this.#queue.length;
    this.#queue.push(...spans.slice(0, capacity));
    this.#dropped += Math.max(0, spans.length - capacity);
  }

  /** Sends the queued spans. Never rejects. */
  async flush(): Promise<void> {
    await this.#sending;
    if (this.#queue.length === 0) return;
    const spans = this.#queue;
    this.#queue = [];
    this.#sending = this.#send(spans).finally(() => {
      this.#sending = null;
    });
    await this.#sending;
  }

  async stop(): Promise<void> {
    clearInterval(this.#timer);
    await this.flush();
  }

  async #send(spans: readonly Span[]): Promise<void> {
    const { endpoint, headers, resource } = this.#settings;
    try {
      const response = await fetch(endpoint, {
        method: 'POST',
        headers: { ...headers, 'content-type': 'application/json' },
        body: encodeOtlpRequest(spans, resource, this.#version),
        signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
      });
      await response.arrayBuffer();
      if (!response.ok) throw new Error(`it answers ${response.status}`);
      if (!this.#isHealthy) this.#warn(`Traces are sent again; ${this.#dropped} spans were dropped meanwhile.`);
      this.#isHealthy = true;
      this.#dropped = 0;
    } catch (error) {
      this.#dropped += spans.length;
      if (this.#isHealthy) this.#warn(`Traces cannot be sent: ${(error as Error).message}`);
      this.#isHealthy = false;
    }
  }
}
