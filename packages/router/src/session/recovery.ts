// The asynchronous steps of recovering a session after its server was lost. `OutcomeHandler` marks and requeues the affected requests. When one reaches the head of the queue, the dispatcher calls the matching method here to resolve its commit, check that it may be retried, or replay its transaction.

import { performance } from 'node:perf_hooks';
import { isEndOfTransaction } from '@understudy/core/sql';
import { backend } from '@understudy/wire';
import { cannotGoOn, crashed, outcomeUnknown, rolledBack } from '../errors.ts';
import { hasCrashed } from '../servers/crashes.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { textOf } from '../telling/statement-watch.ts';
import { type ClientUnit, namedStatements, unknownNames } from '../units/client-unit.ts';
import type { LostCommit } from '../units/pending-commit.ts';
import { type CommitFate, fateOf, ROLLED_BACK } from './commit-fate.ts';
import { MAX_ATTEMPTS } from './flights.ts';
import type { HeadWait } from './head-wait.ts';
import { haveLeftSomething, mayHaveWritten } from './hindsight.ts';
import { tagOnly } from './local-answer.ts';
import type { DoneUnit, OpenTransaction } from './open-transaction.ts';
import { failOn, mayDoAgain, replay } from './replay.ts';
import type { SessionParts } from './session-parts.ts';

/** Polling interval while waiting for a new primary's catalog. Without the catalog, any statement may have had effects outside the database. */
const CATALOG_LOOK_MS = 200;

/** Recovers the request at the head of a session's queue after its server, or its transaction's server, was lost. */
export class Recovery {
  readonly #parts: SessionParts;
  readonly #wait: HeadWait;

  constructor(parts: SessionParts, wait: HeadWait) {
    this.#parts = parts;
    this.#wait = wait;
  }

  /** Fails the request if its backend crashed while running it. A query that exhausts memory must not take down one server after another. */
  async clear(unit: ClientUnit, { server, atMs, ledTerm }: NonNullable<ClientUnit['suspectedSince']>): Promise<void> {
    const { watch } = this.#parts.context;
    const isReplaced = (): boolean => ledTerm !== null && watch.topology.term > ledTerm && watch.topology.primary.kind === 'open';
    const isCause = await hasCrashed(server, atMs, isReplaced);
    unit.suspectedSince = null;
    if (isCause && (unit.lostCommit === null || unit.lostCommit.isUndone)) this.#wait.fail(unit, crashed());
  }

  /** Resolves a commit that the lost primary did not confirm. Sends the client the result or an error, or leaves a rolled-back request in the queue to be retried. */
  async findOut(unit: ClientUnit, commit: LostCommit): Promise<void> {
    const { context, state, client, own, queue } = this.#parts;
    const fate = commit.isUndone ? ROLLED_BACK : await this.#fateOf(unit, commit);
    const hasLeft = fate.kind === 'committed' && (await haveLeftSomething([...(state.transaction?.suspects ?? []), unit], this.#parts));
    if (queue.head !== unit) return;
    unit.lostCommit = null;
    context.stats.countRetry(`commit-${fate.kind}`);
    if (fate.kind === 'unknown') state.pins.transactionEnded('unknown');
    if (fate.kind !== 'committed' && state.pins.keepChannels()) this.#leavePrimary();
    const obstacle = fate.kind === 'rolled-back' ? await this.#whyNotAgain(unit) : '';
    if (obstacle === null) return;
    if (fate.kind === 'committed') {
      context.freshness.noteCommit(state.causality);
      state.committedElsewhere(unit, hasLeft);
      if (state.pins.keepChannels()) this.#leavePrimary();
      if (commit.answer === null) own.give(unit, [tagOnly('COMMIT')]);
      else for (const part of [...commit.answer, backend.READY.I]) client.add(part);
    } else {
      state.lossTold('I');
      own.tell(unit, fate.kind === 'unknown' ? outcomeUnknown(fate.why) : rolledBack(obstacle), 'I');
    }
    queue.served(unit);
  }

  /** Drops the connection used for the status query, because its LISTEN channels no longer match the session's. */
  #leavePrimary(): void {
    const { servers } = this.#parts;
    const { primary } = servers;
    if (primary === null) return;
    servers.forget(primary);
    primary.owner = null;
    primary.destroy(new Error('it listens on other channels than its session'));
  }

  /** Resolves the commit status, allowing for writes outside the database. A write to a foreign table, for example, has no transaction ID to look up, and commits before the local transaction. */
  async #fateOf(unit: ClientUnit, commit: LostCommit): Promise<CommitFate> {
    const { state, evidence } = this.#parts;
    const { transaction } = state;
    const untilMs = this.#heldUntilMs(unit);
    const fate = await fateOf(commit, this.#parts, untilMs);
    if (commit.id !== null && fate.kind !== 'rolled-back') return fate;
    const why = transaction?.unrepeatable ?? (await this.#whyUnrepeatable([...(transaction?.done ?? []), { unit }], untilMs));
    return why === null || (commit.id !== null && evidence.facts.evidence?.hasForeignTables === false) ? fate : { kind: 'unknown', why };
  }

  /** Checks whether code may have changed settings on the lost server. If so, the client gets an error before anything runs without them. */
  async auditInHindsight(): Promise<void> {
    const { state } = this.#parts;
    if (await haveLeftSomething(state.unaudited.splice(0), this.#parts)) state.settingsLost();
  }

  /** Uses the next primary's catalog to check that an apparent read did not write. Otherwise the request fails with an unknown outcome. */
  async proveRead(unit: ClientUnit): Promise<void> {
    const isUnknown = await mayHaveWritten(unit, this.#parts);
    unit.mayHaveOnlyRead = false;
    if (isUnknown) this.#wait.fail(unit, outcomeUnknown('it may have written by way of a view or a function'));
  }

  /** A transaction that was lost entirely, from its BEGIN on, is resent only if it has no effects outside the database. Otherwise its first request fails. */
  async proveRepeatable(begin: ClientUnit): Promise<void> {
    const { context, queue } = this.#parts;
    const sent = [...queue].filter(unit => unit === begin || unit.attempts > 0).map(unit => ({ unit }));
    const obstacle = await this.#whyUnrepeatable(sent, this.#heldUntilMs(begin));
    begin.isLostBegin = false;
    if (obstacle === null) return;
    context.stats.countRetry('given-up');
    this.#wait.fail(begin, rolledBack(obstacle));
  }

  /** A request waits for the catalog as long as it would wait for a primary. */
  #heldUntilMs(unit: ClientUnit): number {
    return unit.arrivedAtMs + this.#parts.context.options.holdTimeoutMs;
  }

  /** Returns why a request that was rolled back with the lost primary cannot be retried, or null if it can. */
  async #whyNotAgain(unit: ClientUnit): Promise<string | null> {
    const { transaction, hasLoss, wishes } = this.#parts.state;
    if (wishes.continuity !== 'on') return `understudy.continuity is ${wishes.continuity}`;
    if (hasLoss) return 'state of the session was lost with the primary';
    if (transaction !== null && transaction.unrepeatable !== null) return transaction.unrepeatable;
    if (unit.attempts >= MAX_ATTEMPTS) return 'it was lost with several servers';
    return await this.#whyUnrepeatable([...(transaction?.done ?? []), { unit }], this.#heldUntilMs(unit));
  }

  /** Returns why these requests may have had effects that a rollback does not undo, or null if all can be replayed. Waits for the catalog, which may not have been loaded before the primary was lost. */
  async #whyUnrepeatable(done: readonly Pick<DoneUnit, 'unit'>[], untilMs: number): Promise<string | null> {
    const { classifier, evidence } = this.#parts;
    // The cached catalog may be older than the one under which the requests ran.
    const mayBeOutdated = evidence.facts.evidence !== null && done.some(({ unit }) => unit.isUnproven);
    while (!mayDoAgain(done, classifier) || (mayBeOutdated && evidence.isInDoubt)) {
      const unknown = done.flatMap(({ unit }) => unknownNames(unit));
      if (evidence.lacks(unknown) && !evidence.isInDoubt) return 'it may have done what reaches beyond the database';
      if (performance.now() > untilMs) return 'it was not known in time where its statements lead';
      evidence.use(unknown);
      await evidence.learned(CATALOG_LOOK_MS);
    }
    return null;
  }

  /** Waits until a catalog snapshot is loaded or the deadline passes. */
  async #definitionsKnown(untilMs: number): Promise<void> {
    const { evidence } = this.#parts;
    while (evidence.facts.evidence === null && performance.now() < untilMs) {
      evidence.use([]);
      await evidence.learned(CATALOG_LOOK_MS);
    }
  }

  /** Replays the transaction on this connection. The transaction continues there if every response matches what the client received. Otherwise the request fails. */
  async doAgain(unit: ClientUnit, transaction: OpenTransaction, on: ServerConnection): Promise<void> {
    const { sending, servers, state, evidence, queue } = this.#parts;
    // The lost server may have executed every request of the transaction that was sent to it.
    const sent = [...queue].filter(each => each.attempts > 0 && (each === unit || each.inTransaction));
    const again = [...transaction.done, ...sent.map(each => ({ unit: each }))];
    const obstacle = transaction.hasBeenOnPrimary ? await this.#whyUnrepeatable(again, this.#heldUntilMs(unit)) : null;
    if (obstacle !== null) {
      this.#parts.context.stats.countRetry('given-up');
      return this.#wait.fail(unit, rolledBack(obstacle));
    }
    if (transaction.done.some(({ rows }) => rows.length > 0)) await this.#definitionsKnown(this.#heldUntilMs(unit));
    // The connection may belong to another client by now.
    if (servers.hasEnded || on.lost) return;
    // Code that calls currval() or lastval() would see a value that differs from the one in the new row.
    const numbers = evidence.facts.evidence?.asksSequences === false ? 'given' : 'drawn';
    const [first] = namedStatements(unit);
    const onlyEnds = !transaction.hasBeenOnPrimary && first !== undefined && unit.statements[0] === first && isEndOfTransaction(first);
    const outcome = await replay(transaction, on, sending, numbers, onlyEnds ? 'end' : 'go-on');
    // The read that failed the transaction may be among those that are not replayed.
    if (outcome.kind === 'same' && state.status === 'E') await failOn(on);
    switch (outcome.kind) {
      case 'same':
        if (on.lost) return;
        transaction.on = on;
        for (const effect of transaction.done.flatMap(done => done.unit.effects))
          if (effect.kind === 'listen' || effect.kind === 'unlisten') state.pins.note(effect);
        on.sequencesOf = transaction.hasGivenNumbers ? null : servers;
        this.#parts.context.stats.countRetry('carried-over');
        return;
      case 'differs': {
        this.#parts.context.stats.countRetry('differs');
        const text = transaction.done[outcome.at]?.unit.texts[0];
        on.destroy(new Error('a transaction was answered otherwise than before'));
        this.#wait.fail(
          unit,
          cannotGoOn(`statement ${outcome.at + 1} has another answer there${text ? `: ${textOf(text.fingerprint)}` : ''}`),
        );
        return;
      }
      case 'lost':
        unit.openingsFailed += 1;
        if (unit.openingsFailed >= MAX_ATTEMPTS) this.#wait.fail(unit, cannotGoOn(outcome.why.message));
        return;
      default:
        outcome satisfies never;
    }
  }
}
