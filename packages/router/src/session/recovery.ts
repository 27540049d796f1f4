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

/** A new primary is asked for its catalogue; as long as nobody has, what a transaction has done may reach anywhere. */
const CATALOG_LOOK_MS = 200;

/** What becomes of the head of a session's queue after the server that had it, or its transaction, was lost: its outcome is found out, or it is done again. */
export class Recovery {
  readonly #parts: SessionParts;
  readonly #wait: HeadWait;

  constructor(parts: SessionParts, wait: HeadWait) {
    this.#parts = parts;
    this.#wait = wait;
  }

  /** One query that needs too much memory must not cost one server after the other. */
  async clear(unit: ClientUnit, { server, atMs, ledTerm }: NonNullable<ClientUnit['suspectedSince']>): Promise<void> {
    const { watch } = this.#parts.context;
    const isReplaced = (): boolean => ledTerm !== null && watch.topology.term > ledTerm && watch.topology.primary.kind === 'open';
    const isCause = await hasCrashed(server, atMs, isReplaced);
    unit.suspectedSince = null;
    if (isCause && (unit.lostCommit === null || unit.lostCommit.isUndone)) this.#wait.fail(unit, crashed());
  }

  /** The primary was lost before it confirmed a commit: the next one knows. */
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

  /** The connection on which a commit was asked for listens as if all of its transaction had taken effect. */
  #leavePrimary(): void {
    const { servers } = this.#parts;
    const { primary } = servers;
    if (primary === null) return;
    servers.forget(primary);
    primary.owner = null;
    primary.destroy(new Error('it listens on other channels than its session'));
  }

  /** What is written beyond the database, as to a foreign table, has no ID by which it could be asked for, and is committed ahead of the rest. */
  async #fateOf(unit: ClientUnit, commit: LostCommit): Promise<CommitFate> {
    const { state, evidence } = this.#parts;
    const { transaction } = state;
    const untilMs = this.#heldUntilMs(unit);
    const fate = await fateOf(commit, this.#parts, untilMs);
    if (commit.id !== null && fate.kind !== 'rolled-back') return fate;
    const why = transaction?.unrepeatable ?? (await this.#whyUnrepeatable([...(transaction?.done ?? []), { unit }], untilMs));
    return why === null || (commit.id !== null && evidence.facts.evidence?.hasForeignTables === false) ? fate : { kind: 'unknown', why };
  }

  /** Nothing runs without what code may have set on the lost server, unless its client has been told. */
  async auditInHindsight(): Promise<void> {
    const { state } = this.#parts;
    if (await haveLeftSomething(state.unaudited.splice(0), this.#parts)) state.settingsLost();
  }

  /** The next primary's catalogue tells whether what looked like a read was one. */
  async proveRead(unit: ClientUnit): Promise<void> {
    const isUnknown = await mayHaveWritten(unit, this.#parts);
    unit.mayHaveOnlyRead = false;
    if (isUnknown) this.#wait.fail(unit, outcomeUnknown('it may have written by way of a view or a function'));
  }

  /** A transaction that was lost whole, from its BEGIN on, is sent again only if all of it stays within the database. */
  async proveRepeatable(begin: ClientUnit): Promise<void> {
    const { context, queue } = this.#parts;
    const sent = [...queue].filter(unit => unit === begin || unit.attempts > 0).map(unit => ({ unit }));
    const obstacle = await this.#whyUnrepeatable(sent, this.#heldUntilMs(begin));
    begin.isLostBegin = false;
    if (obstacle === null) return;
    context.stats.countRetry('given-up');
    this.#wait.fail(begin, rolledBack(obstacle));
  }

  /** A client waits for the catalogue as long as it would for a primary. */
  #heldUntilMs(unit: ClientUnit): number {
    return unit.arrivedAtMs + this.#parts.context.options.holdTimeoutMs;
  }

  /** Why what was rolled back with the lost primary cannot be done once more, as if for the first time; null: it can. */
  async #whyNotAgain(unit: ClientUnit): Promise<string | null> {
    const { transaction, hasLoss, wishes } = this.#parts.state;
    if (wishes.continuity !== 'on') return `understudy.continuity is ${wishes.continuity}`;
    if (hasLoss) return 'state of the session was lost with the primary';
    if (transaction !== null && transaction.unrepeatable !== null) return transaction.unrepeatable;
    if (unit.attempts >= MAX_ATTEMPTS) return 'it was lost with several servers';
    return await this.#whyUnrepeatable([...(transaction?.done ?? []), { unit }], this.#heldUntilMs(unit));
  }

  /** By the definitions of the database, which the lost primary may not have told yet. Null: all of it can be done again. */
  async #whyUnrepeatable(done: readonly Pick<DoneUnit, 'unit'>[], untilMs: number): Promise<string | null> {
    const { classifier, evidence } = this.#parts;
    // What is known may be older than the definitions that they ran under.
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

  /** As far as they can be known in time. */
  async #definitionsKnown(untilMs: number): Promise<void> {
    const { evidence } = this.#parts;
    while (evidence.facts.evidence === null && performance.now() < untilMs) {
      evidence.use([]);
      await evidence.learned(CATALOG_LOOK_MS);
    }
  }

  /** The transaction goes on at this server if all that its client was told is the same there. */
  async doAgain(unit: ClientUnit, transaction: OpenTransaction, on: ServerConnection): Promise<void> {
    const { sending, servers, state, evidence, queue } = this.#parts;
    // The lost server may have come to all that it was sent of the transaction.
    const sent = [...queue].filter(each => each.attempts > 0 && (each === unit || each.inTransaction));
    const again = [...transaction.done, ...sent.map(each => ({ unit: each }))];
    const obstacle = transaction.hasBeenOnPrimary ? await this.#whyUnrepeatable(again, this.#heldUntilMs(unit)) : null;
    if (obstacle !== null) {
      this.#parts.context.stats.countRetry('given-up');
      return this.#wait.fail(unit, rolledBack(obstacle));
    }
    if (transaction.done.some(({ rows }) => rows.length > 0)) await this.#definitionsKnown(this.#heldUntilMs(unit));
    // The connection may be another client's by now.
    if (servers.hasEnded || on.lost) return;
    // Code that asks for the number drawn last would find another one than the new row has.
    const numbers = evidence.facts.evidence?.asksSequences === false ? 'given' : 'drawn';
    const [first] = namedStatements(unit);
    const onlyEnds = !transaction.hasBeenOnPrimary && first !== undefined && unit.statements[0] === first && isEndOfTransaction(first);
    const outcome = await replay(transaction, on, sending, numbers, onlyEnds ? 'end' : 'go-on');
    // The read that had failed it may be among those that are not run again.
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
