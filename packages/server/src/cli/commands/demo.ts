// `understudy demo`: runs the guided tour in a terminal. The chapters execute in the cluster's process; this command
// prints them and asks their quiz questions.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  EXIT_CODES,
  type ExitCode,
  GLOSSARY,
  type GlossaryKey,
  splitAtGlossaryTerms,
  UnderstudyError,
} from '@understudy/core/cluster';
import type { TourChapter } from '../../api/types.ts';
import type { ApiClient } from '../client/api-client.ts';
import { connectToApi } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { wrapText } from '../output/table.ts';

export interface DemoOptions extends CommonCliOptions {
  readonly chapter?: readonly string[];
  readonly yes?: boolean;
}

/** The outcome of a chapter's quiz question. */
type QuizResult = 'right' | 'wrong' | 'unanswered' | 'quit';

/**
 * The timeout for playing one chapter. It is long because one chapter adds a replica, which copies the whole database.
 */
const CHAPTER_TIMEOUT_MS = 900_000;

/**
 * Plays the chapters in order, and then removes the tour's example blog. An interactive user continues with Enter and
 * answers each chapter's question. Without a terminal or --yes, the chapters are only listed.
 */
export async function run(context: CommandContext, options: DemoOptions): Promise<ExitCode> {
  const client = await connectOrStartCluster(context, options);
  const { chapters } = await client.tour();
  const selectedChapters = options.chapter ? options.chapter.map(id => findChapter(chapters, id)) : chapters;
  if (!options.yes && context.confirm === null) return listChapters(context, options, selectedChapters);
  const explainedTerms = new Set<GlossaryKey>();
  const answers: QuizResult[] = [];
  const initialMembers = new Set((await client.status()).members.map(({ id }) => id));
  try {
    for (const chapter of selectedChapters) {
      answers.push(await playChapter(client, context, options, chapter, explainedTerms));
      if (answers.at(-1) === 'quit') break;
    }
  } finally {
    await client.stopTour(CHAPTER_TIMEOUT_MS);
  }
  const answered = answers.filter(answer => answer === 'right' || answer === 'wrong');
  if (answered.length > 0)
    context.terminal.out(
      `\nYou answered ${answered.filter(answer => answer === 'right').length} of ${answered.length} questions correctly.\n`,
    );
  if (options.json) return EXIT_CODES.ok;
  context.terminal.err("The tour's tables were removed.\n");
  for (const { id } of (await client.status()).members)
    if (!initialMembers.has(id))
      context.terminal.err(`The new replica ${id} stays. Remove it with \`understudy replica remove ${id}\`.\n`);
  return EXIT_CODES.ok;
}

/**
 * Connects to the cluster, and offers to start one if none is running, because `demo` may be a new user's first
 * command.
 */
async function connectOrStartCluster(context: CommandContext, options: DemoOptions): Promise<ApiClient> {
  try {
    return await connectToApi(context, options, 'demo');
  } catch (error) {
    const startable = error instanceof UnderstudyError && (error.code === 'no-cluster' || error.code === 'not-running');
    if (!startable || (!options.yes && context.confirm === null)) throw error;
    if (!options.yes && !(await context.confirm?.('No cluster is running here. Start one?'))) throw error;
    await startCluster(options);
    return await connectToApi(context, options, 'demo');
  }
}

async function startCluster(options: DemoOptions): Promise<void> {
  const dataArgs = options.data === undefined ? [] : ['--data', options.data];
  const child = spawn(process.execPath, [process.argv[1]!, 'up', '--detach', ...dataArgs], {
    stdio: ['ignore', 'ignore', 'inherit'],
  });
  const [code] = await once(child, 'exit');
  if (code !== 0)
    throw new UnderstudyError('supervisor-failed', { why: `understudy up ended with ${code}`, log: 'the lines above' });
}

function findChapter(chapters: readonly TourChapter[], id: string): TourChapter {
  const found = chapters.find(chapter => chapter.id === id);
  if (!found)
    throw new UnderstudyError('no-such-chapter', { id, chapters: chapters.map(chapter => chapter.id).join(', ') });
  return found;
}

function listChapters({ terminal }: CommandContext, options: DemoOptions, chapters: readonly TourChapter[]): ExitCode {
  const lines = chapters.map(({ id, title }) => `${id.padEnd(18)} ${title}\n`).join('');
  terminal.out(options.json ? `${JSON.stringify({ chapters })}\n` : lines);
  if (!options.json)
    terminal.err('Nothing was played. Run the tour in a terminal, or play all of it with `understudy demo --yes`.\n');
  return EXIT_CODES.ok;
}

async function playChapter(
  client: ApiClient,
  context: CommandContext,
  options: DemoOptions,
  chapter: TourChapter,
  explainedTerms: Set<GlossaryKey>,
): Promise<QuizResult> {
  const { terminal } = context;
  const { bold, dim } = terminal.outColors;
  const ask = options.yes || options.json ? null : context.prompt;
  const print = (text: string): void => {
    if (!options.json) terminal.out(text);
  };
  const paragraph = (text: string): string => `${wrapText(text, Math.min(terminal.columns(), 90)).join('\n')}\n`;
  print(`\n${bold(chapter.title)}\n${paragraph(chapter.idea)}`);
  print(`${paragraph(chapter.doing)}`);
  const input = await ask?.('Enter plays this chapter, s skips it, q ends the tour. ');
  if (input === null || input === 'q') return 'quit';
  if (input === 's') return 'unanswered';
  const chapterResult = await client.playChapter(chapter.id, CHAPTER_TIMEOUT_MS);
  if (options.json) {
    terminal.out(`${JSON.stringify(chapterResult)}\n`);
    return 'unanswered';
  }
  const labelWidth = Math.max(0, ...chapterResult.findings.map(({ label }) => label.length));
  for (const { label, value } of chapterResult.findings) print(`  ${bold(label.padEnd(labelWidth))}  ${value}\n`);
  if (chapterResult.conclusion !== null) print(`\n${paragraph(chapterResult.conclusion)}`);
  // The definitions follow the results, so that a chapter begins with something to watch.
  for (const { glossaryKey } of splitAtGlossaryTerms(chapter.idea, explainedTerms)) {
    if (glossaryKey === null) continue;
    explainedTerms.add(glossaryKey);
    print(`  ${dim(`${glossaryKey}: ${GLOSSARY[glossaryKey]}`)}\n`);
  }
  print(`\n${paragraph(`Question: ${chapterResult.question}`)}`);
  for (const [i, choice] of chapterResult.choices.entries()) print(`  ${i + 1}  ${choice}\n`);
  const answerInput = await ask?.(`Your answer, 1 to ${chapterResult.choices.length} (Enter shows it): `);
  if (answerInput === null) return 'quit';
  const isRight = Number(answerInput) === chapterResult.right + 1;
  const feedback =
    answerInput === undefined || answerInput === ''
      ? `The answer is ${chapterResult.right + 1}.`
      : isRight
        ? 'Right.'
        : `Not quite, the answer is ${chapterResult.right + 1}.`;
  print(paragraph(`${feedback} ${chapterResult.answer}`));
  return answerInput === undefined || answerInput === '' ? 'unanswered' : isRight ? 'right' : 'wrong';
}
