// Minimizes a failing scenario by removing steps, messages and objects for as long as the same kind of difference
// remains.

import type { Difference, Message, Scenario, Step } from './scenario.ts';

/** Runs scenarios on new objects and returns each one's difference, or null if it had none. */
export type ScenarioRunner = (scenarios: readonly Scenario[]) => Promise<readonly (Difference | null)[]>;

/**
 * Returns a rough category for a difference: the types of the first differing messages, with any SQLSTATE or setting
 * name.
 */
export function classifyDifference({ plain, router }: Pick<Difference, 'plain' | 'router'>): string {
  const first = plain.findIndex((line, i) => line !== router[i]);
  const at = first < 0 ? plain.length : first;
  const summarize = (line: string | undefined): string =>
    line === undefined ? 'nothing' : (/^[EN] .*?C:\w+|^S \w+|^Z \w|^./.exec(line)?.[0] ?? line);
  return `${summarize(plain[at])} / ${summarize(router[at])}`;
}

/**
 * Returns the smallest scenario found that has the same kind of difference. It removes steps first, then messages, then
 * objects. Each round tries all removals of one size as a batch, because creating objects costs more than running
 * statements.
 */
export async function shrinkScenario(
  scenario: Scenario,
  difference: Difference,
  tryAll: ScenarioRunner,
): Promise<Scenario> {
  const kind = classifyDifference(difference);
  const fails: FailurePredicate = async scenarios =>
    (await tryAll(scenarios)).map(found => found !== null && classifyDifference(found) === kind);
  const reached = { ...scenario, steps: scenario.steps.slice(0, difference.at + 1) };
  const fewer = await removeUnneeded(reached.steps, steps => ({ ...reached, steps }), fails);
  const shorter = await shortenSteps({ ...reached, steps: fewer }, fails);
  const setup = await removeUnneeded(shorter.setup, lines => ({ ...shorter, setup: lines }), fails);
  const last = { ...shorter, setup };
  return { ...last, steps: await removeUnneeded(last.steps, steps => ({ ...last, steps }), fails) };
}

type FailurePredicate = (scenarios: readonly Scenario[]) => Promise<readonly boolean[]>;

/** Removes chunks of decreasing size for as long as the scenario still fails. */
async function removeUnneeded<T>(
  all: readonly T[],
  buildScenario: (items: readonly T[]) => Scenario,
  fails: FailurePredicate,
): Promise<readonly T[]> {
  let items = all;
  for (let size = Math.ceil(items.length / 2); size >= 1 && items.length > 0;) {
    const starts = Array.from({ length: Math.ceil(items.length / size) }, (_, i) => i * size);
    const without = (removed: ReadonlySet<number>): readonly T[] =>
      items.filter((_, i) => !removed.has(Math.floor(i / size) * size));
    const verdicts = await fails(starts.map(start => buildScenario(without(new Set([start])))));
    const removable = starts.filter((_, i) => verdicts[i]);
    if (removable.length > 0) {
      // Chunks that can be removed individually may not be removable together, so try all, then each half, then one.
      const choices = [
        removable,
        removable.slice(0, Math.ceil(removable.length / 2)),
        removable.slice(Math.ceil(removable.length / 2)),
      ].filter(each => each.length > 1);
      const together =
        choices.length === 0 ? [] : await fails(choices.map(removed => buildScenario(without(new Set(removed)))));
      const found = choices.find((_, i) => together[i]) ?? removable.slice(0, 1);
      items = without(new Set(found));
      if (found.length < removable.length) continue;
    }
    if (size === 1 && removable.length === 0) break;
    size = size === 1 ? 1 : Math.ceil(size / 2);
  }
  return items;
}

async function shortenSteps(scenario: Scenario, fails: FailurePredicate): Promise<Scenario> {
  let shorter = scenario;
  for (let changed = true; changed;) {
    changed = false;
    const candidates = shorter.steps.flatMap((step, i) =>
      shorterSteps(step).map(other => ({
        ...shorter,
        steps: shorter.steps.map((each, j) => (j === i ? other : each)),
      })),
    );
    if (candidates.length === 0) break;
    const verdicts = await fails(candidates);
    const found = candidates.find((_, i) => verdicts[i]);
    if (found !== undefined) [shorter, changed] = [found, true];
  }
  return shorter;
}

/** Returns variants of a step with one part removed. */
function shorterSteps(step: Step): Step[] {
  if (step.kind === 'connect')
    return Object.keys(step.settings).map(name => ({ ...step, settings: without(step.settings, name) }));
  if (step.kind !== 'say') return [];
  const { messages } = step;
  const withMessages = (fewer: readonly Message[]): Step => ({ ...step, messages: fewer });
  const texts = messages.flatMap((message, i) => {
    if (message.type !== 'Q' || !message.sql.includes('; ')) return [];
    const parts = message.sql.split('; ');
    return parts.map((_, removed) =>
      withMessages(messages.toSpliced(i, 1, { type: 'Q', sql: parts.filter((__, j) => j !== removed).join('; ') })),
    );
  });
  // Try replacing an extended-protocol group with the equivalent simple query.
  const parsed = messages.filter(message => message.type === 'P');
  const simple =
    parsed.length === 1 && parsed[0]!.name === '' && !parsed[0]!.sql.includes('$1')
      ? [withMessages([{ type: 'Q', sql: parsed[0]!.sql }])]
      : [];
  return [...simple, ...texts, ...shorterMessageLists(messages).map(withMessages)];
}

/** Returns variants without one group, one statement of a group, or one optional message. */
function shorterMessageLists(messages: readonly Message[]): Message[][] {
  const variants: Message[][] = [];
  const drop = (from: number, to: number): void => void variants.push(messages.toSpliced(from, to - from));
  const syncs = messages.flatMap(({ type }, i) => (type === 'S' ? [i] : []));
  if (syncs.length > 1) for (const [i, end] of syncs.entries()) drop(i === 0 ? 0 : syncs[i - 1]! + 1, end + 1);
  const runs = messages.flatMap(({ type }, i) => (type === 'E' ? [i] : []));
  if (runs.length > 1) for (const [i, end] of runs.entries()) drop(i === 0 ? 0 : runs[i - 1]! + 1, end + 1);
  for (const [i, { type }] of messages.entries())
    if (type === 'D' || type === 'C' || (type === 'P' && runs.length > 0)) drop(i, i + 1);
  return variants.filter(each => each.length > 0 && 'SQ'.includes(each.at(-1)!.type));
}

function without(settings: Readonly<Record<string, string>>, name: string): Record<string, string> {
  return Object.fromEntries(Object.entries(settings).filter(([each]) => each !== name));
}
