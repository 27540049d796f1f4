// The guided tour's panel: the list of chapters, the current chapter with its measurements, and a quiz question.

import type { JSX } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import type { TourChapter } from '../../../server/src/api/types.ts';
import { formatCount, formatRate } from '../model/format.ts';
import { apiToken, askForToken } from '../state/store.ts';
import {
  answerQuiz,
  closeTour,
  currentChapter,
  isTourBusy,
  openTour,
  playChapter,
  quizAnswers,
  selectedChapterId,
  tourErrorMessage,
  tourStatus,
} from '../state/tour.ts';
import { TextWithGlossary } from './glossary-tooltip.tsx';
import { Icon } from './icons.tsx';
import { MessageText } from './message-text.tsx';
import { ServerSummary } from './server-summary.tsx';

/** Opens or closes the tour. The tour appears beside the topology diagram. */
export function TourButton(): JSX.Element {
  return (
    <button
      type="button"
      class="button button-primary"
      aria-expanded={tourStatus.value !== null}
      onClick={() => toggleTour()}
    >
      <Icon name="play" /> {tourStatus.value === null ? 'Guided tour' : 'End the tour'}
    </button>
  );
}

function toggleTour(): void {
  if (tourStatus.value === null) void openTour();
  else if (tourStatus.value.state !== 'on' || apiToken.value !== null) void closeTour(apiToken.value);
  else askForToken("The tour's blog is running, and stopping it needs the token.");
}

/** Shows the chapters, which the user plays one after another. All figures are measured on this cluster. */
export function TourPanel(): JSX.Element | null {
  const tourDocument = tourStatus.value;
  const chapter = currentChapter.value;
  if (!tourDocument || !chapter) return null;
  return (
    <section class="panel tour" aria-labelledby="tour-title">
      <ServerSummary />
      <header class="panel-head">
        <h2 id="tour-title">Guided tour</h2>
        <span class="aside" role="status">
          {tourDocument.workload
            ? `Blog: ${formatRate(tourDocument.workload.readsPerSecond)} reads/s, ${formatRate(tourDocument.workload.writesPerSecond)} writes/s, ${formatCount(tourDocument.workload.failed)} errors`
            : 'Playing a chapter starts a small blog.'}
        </span>
      </header>
      <nav class="chapters" aria-label="Chapters">
        {tourDocument.chapters.map((listedChapter, i) => (
          <button
            key={listedChapter.id}
            type="button"
            class={`chapter-${listedChapter.state}`}
            aria-current={listedChapter.id === chapter.id ? 'step' : undefined}
            aria-label={`${i + 1}. ${listedChapter.title}${listedChapter.state === 'done' ? ' (done)' : ''}`}
            title={listedChapter.title}
            onClick={() => (selectedChapterId.value = listedChapter.id)}
          >
            {i + 1}
          </button>
        ))}
      </nav>
      <div class="chapter">
        <ChapterIntro chapter={chapter} />
        <Measurements chapter={chapter} />
      </div>
    </section>
  );
}

function ChapterIntro({ chapter }: { readonly chapter: TourChapter }): JSX.Element {
  const play = (): void => {
    if (apiToken.value === null) askForToken();
    else void playChapter(chapter.id, apiToken.value);
  };
  // Focus the play button, so that Enter plays the chapter that was just opened.
  const playButton = useRef<HTMLButtonElement>(null);
  const heading = useRef<HTMLHeadingElement>(null);
  useEffect(() => {
    heading.current?.scrollIntoView({ block: 'nearest' });
    playButton.current?.focus({ preventScroll: true });
  }, [chapter.id]);
  return (
    <div>
      <h3 ref={heading}>{chapter.title}</h3>
      <p>
        <TextWithGlossary text={chapter.idea} />
      </p>
      <p class="aside">
        <strong>Experiment:</strong> {chapter.doing}
      </p>
      <div class="chapter-actions">
        <button
          type="button"
          ref={playButton}
          class={`button ${chapter.state === 'done' ? '' : 'button-primary'}`}
          data-play={chapter.id}
          disabled={isTourBusy.value}
          onClick={play}
        >
          <Icon name="play" />{' '}
          {chapter.state === 'running' ? 'Playing…' : chapter.state === 'ready' ? 'Play' : 'Play again'}
        </button>
      </div>
      {tourErrorMessage.value && (
        <p class="callout tone-warning" role="alert">
          {tourErrorMessage.value}
        </p>
      )}
    </div>
  );
}

function Measurements({ chapter }: { readonly chapter: TourChapter }): JSX.Element {
  const conclusion = useRef<HTMLParagraphElement>(null);
  useEffect(() => void conclusion.current?.scrollIntoView({ block: 'nearest' }), [chapter.conclusion]);
  return (
    <div>
      <dl class="findings" aria-live="polite" data-state={chapter.state}>
        {chapter.findings.map(({ label, value }, i) => (
          <div key={i}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
      {chapter.state === 'running' && <p class="aside">Measuring…</p>}
      {chapter.conclusion !== null && (
        <p class="conclusion" ref={conclusion}>
          <MessageText text={chapter.conclusion} />
        </p>
      )}
      {chapter.state === 'done' && <Question key={chapter.id} chapter={chapter} />}
    </div>
  );
}

/** A multiple-choice question. Once the user has chosen, the correct answer is shown with an explanation. */
function Question({ chapter }: { readonly chapter: TourChapter }): JSX.Element {
  const selectedChoice = quizAnswers.value[chapter.id];
  const firstChoiceButton = useRef<HTMLButtonElement>(null);
  const nextChapterButton = useRef<HTMLButtonElement>(null);
  useEffect(() => {
    if (selectedChoice === undefined) firstChoiceButton.current?.focus({ preventScroll: true });
    else nextChapterButton.current?.focus();
  }, [selectedChoice, isTourBusy.value]);
  const chapters = tourStatus.value?.chapters ?? [];
  const nextChapter = chapters[chapters.findIndex(candidate => candidate.id === chapter.id) + 1];
  return (
    <fieldset class="question">
      <legend>{chapter.question}</legend>
      {chapter.choices.map((choice, i) => (
        <button
          key={choice}
          type="button"
          ref={i === 0 ? firstChoiceButton : null}
          class={
            selectedChoice === undefined
              ? 'choice'
              : `choice ${i === chapter.right ? 'choice-right' : i === selectedChoice ? 'choice-wrong' : 'choice-other'}`
          }
          aria-pressed={selectedChoice === i}
          aria-disabled={selectedChoice !== undefined}
          onClick={() => answerQuiz(chapter.id, i)}
        >
          {selectedChoice !== undefined && i === chapter.right && <Icon name="check" />}
          {choice}
        </button>
      ))}
      {selectedChoice !== undefined && (
        <p role="status">
          <strong>{selectedChoice === chapter.right ? 'Right.' : 'Not quite.'}</strong>{' '}
          <MessageText text={chapter.answer} />
        </p>
      )}
      {selectedChoice !== undefined && nextChapter && (
        <button
          type="button"
          ref={nextChapterButton}
          class="button button-primary"
          disabled={isTourBusy.value}
          onClick={() => (selectedChapterId.value = nextChapter.id)}
        >
          Next: {nextChapter.title}
        </button>
      )}
      {selectedChoice !== undefined && !nextChapter && <Score chapters={chapters} />}
    </fieldset>
  );
}

function Score({ chapters }: { readonly chapters: readonly TourChapter[] }): JSX.Element {
  const answered = chapters.filter(({ id }) => quizAnswers.value[id] !== undefined);
  const correctCount = answered.filter(chapter => quizAnswers.value[chapter.id] === chapter.right).length;
  return <p>{`That was the last chapter. You answered ${correctCount} of ${answered.length} questions correctly.`}</p>;
}
