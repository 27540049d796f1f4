// The guided tour's panel: the list of chapters, the current chapter with its measurements, and a quiz question.

import type { JSX } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import type { TourChapter } from '../../../server/src/api/types.ts';
import { formatCount, formatRate } from '../model/format.ts';
import { dialog, token } from '../state/store.ts';
import {
  answerQuiz,
  closeTour,
  currentChapter,
  openTour,
  playChapter,
  quizAnswers,
  selectedChapterId,
  tour,
  tourBusy,
  tourFailure,
} from '../state/tour.ts';
import { TextWithGlossary } from './explained.tsx';
import { Icon } from './icons.tsx';
import { MessageText } from './prose.tsx';

/** Opens or closes the tour, which appears above the diagram that it explains. */
export function TourButton(): JSX.Element {
  return (
    <button type="button" class="button button-primary" aria-expanded={tour.value !== null} onClick={() => toggle()}>
      <Icon name="play" /> {tour.value === null ? 'Guided tour' : 'End the tour'}
    </button>
  );
}

function toggle(): void {
  void (tour.value === null ? openTour() : closeTour(token.value));
}

/** Shows the chapters, which the user plays one after another. All figures are measured on this cluster. */
export function TourPanel(): JSX.Element | null {
  const tourDocument = tour.value;
  const current = currentChapter.value;
  if (!tourDocument || !current) return null;
  return (
    <section class="panel tour" aria-labelledby="tour-title">
      <header class="panel-head">
        <h2 id="tour-title">Guided tour</h2>
        <span class="aside" role="status">
          {tourDocument.workload
            ? `a small blog is running: ${formatRate(tourDocument.workload.readsPerSecond)} reads/s, ${formatRate(tourDocument.workload.writesPerSecond)} writes/s, ${formatCount(tourDocument.workload.failed)} errors`
            : 'the first chapter starts a small blog on this cluster'}
        </span>
      </header>
      <nav class="chapters" aria-label="Chapters">
        {tourDocument.chapters.map((each, i) => (
          <button
            key={each.id}
            type="button"
            class={`chapter-${each.state}`}
            aria-current={each.id === current.id ? 'step' : undefined}
            onClick={() => (selectedChapterId.value = each.id)}
          >
            {i + 1}. {each.title}
            {each.state === 'done' && <Icon name="check" />}
          </button>
        ))}
      </nav>
      <div class="chapter">
        <ChapterIntro current={current} />
        <Measurements current={current} />
      </div>
    </section>
  );
}

function ChapterIntro({ current }: { readonly current: TourChapter }): JSX.Element {
  const play = (): void => {
    if (token.value === null) dialog.value = { kind: 'unlock', next: null, why: null };
    else void playChapter(current.id, token.value);
  };
  // Focus the play button, so that Enter plays the chapter that was just opened.
  const first = useRef<HTMLButtonElement>(null);
  useEffect(() => first.current?.focus({ preventScroll: true }), [current.id]);
  return (
    <div>
      <h3>{current.title}</h3>
      <p>
        <TextWithGlossary text={current.idea} />
      </p>
      <p class="aside">
        <strong>What is done:</strong> {current.doing}
      </p>
      <div class="chapter-actions">
        <button
          type="button"
          ref={first}
          class={`button ${current.state === 'done' ? '' : 'button-primary'}`}
          data-play={current.id}
          disabled={tourBusy.value}
          onClick={play}
        >
          <Icon name="play" />{' '}
          {current.state === 'running' ? 'Playing…' : current.state === 'ready' ? 'Play' : 'Play again'}
        </button>
      </div>
      {tourFailure.value && (
        <p class="callout tone-warning" role="alert">
          {tourFailure.value}
        </p>
      )}
    </div>
  );
}

function Measurements({ current }: { readonly current: TourChapter }): JSX.Element {
  return (
    <div>
      <dl class="rows findings" aria-live="polite" data-state={current.state}>
        {current.findings.map(({ label, value }, i) => (
          <div key={i}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
        {current.findings.length === 0 && (
          <div>
            <dt>{current.state === 'running' ? 'measuring…' : 'Nothing has been measured yet.'}</dt>
            <dd />
          </div>
        )}
      </dl>
      {current.state === 'done' && <Question key={current.id} current={current} />}
    </div>
  );
}

/** A multiple-choice question. After a choice it shows the correct answer with an explanation. */
function Question({ current }: { readonly current: TourChapter }): JSX.Element {
  const selected = quizAnswers.value[current.id];
  const first = useRef<HTMLButtonElement>(null);
  const next = useRef<HTMLButtonElement>(null);
  useEffect(
    () => (selected === undefined ? first : next).current?.focus({ preventScroll: true }),
    [selected, tourBusy.value],
  );
  const chapters = tour.value?.chapters ?? [];
  const nextChapter = chapters[chapters.findIndex(each => each.id === current.id) + 1];
  return (
    <fieldset class="question">
      <legend>{current.question}</legend>
      {current.choices.map((choice, i) => (
        <button
          key={choice}
          type="button"
          ref={i === 0 ? first : null}
          class={
            selected === undefined
              ? 'choice'
              : `choice ${i === current.right ? 'choice-right' : i === selected ? 'choice-wrong' : 'choice-other'}`
          }
          aria-pressed={selected === i}
          onClick={() => answerQuiz(current.id, i)}
        >
          {selected !== undefined && i === current.right && <Icon name="check" />}
          {choice}
        </button>
      ))}
      {selected !== undefined && (
        <p role="status">
          <strong>{selected === current.right ? 'Right.' : 'Not quite.'}</strong> <MessageText text={current.answer} />
        </p>
      )}
      {selected !== undefined && nextChapter && (
        <button
          type="button"
          ref={next}
          class="button button-primary"
          disabled={tourBusy.value}
          onClick={() => (selectedChapterId.value = nextChapter.id)}
        >
          Next: {nextChapter.title}
        </button>
      )}
      {selected !== undefined && !nextChapter && <Score chapters={chapters} />}
    </fieldset>
  );
}

function Score({ chapters }: { readonly chapters: readonly TourChapter[] }): JSX.Element {
  const answered = chapters.filter(({ id }) => quizAnswers.value[id] !== undefined);
  const right = answered.filter(each => quizAnswers.value[each.id] === each.right).length;
  return <p>{`That was the last chapter. You answered ${right} of ${answered.length} questions right.`}</p>;
}
