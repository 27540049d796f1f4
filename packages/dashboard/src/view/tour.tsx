// The guided tour's panel: the list of chapters, the current chapter with its measurements, and a quiz question.

import type { JSX } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import type { TourChapter } from '../../../server/src/api/types.ts';
import { formatCount, formatRate } from '../model/format.ts';
import { dialog, token } from '../state/store.ts';
import { answer, answers, chapter, chosen, closeTour, openTour, playChapter, tour, tourBusy, tourFailure } from '../state/tour.ts';
import { Explained } from './explained.tsx';
import { Icon } from './icons.tsx';
import { Prose } from './prose.tsx';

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
export function Tour(): JSX.Element | null {
  const known = tour.value;
  const now = chapter.value;
  if (!known || !now) return null;
  return (
    <section class="panel tour" aria-labelledby="tour-title">
      <header class="panel-head">
        <h2 id="tour-title">Guided tour</h2>
        <span class="aside" role="status">
          {known.workload
            ? `a small blog is running: ${formatRate(known.workload.readsPerSecond)} reads/s, ${formatRate(known.workload.writesPerSecond)} writes/s, ${formatCount(known.workload.failed)} errors`
            : 'the first chapter starts a small blog on this cluster'}
        </span>
      </header>
      <nav class="chapters" aria-label="Chapters">
        {known.chapters.map((each, i) => (
          <button
            key={each.id}
            type="button"
            class={`chapter-${each.state}`}
            aria-current={each.id === now.id ? 'step' : undefined}
            onClick={() => (chosen.value = each.id)}
          >
            {i + 1}. {each.title}
            {each.state === 'done' && <Icon name="check" />}
          </button>
        ))}
      </nav>
      <div class="chapter">
        <Idea now={now} />
        <Findings now={now} />
      </div>
    </section>
  );
}

function Idea({ now }: { readonly now: TourChapter }): JSX.Element {
  const play = (): void => {
    if (token.value === null) dialog.value = { kind: 'unlock', next: null, why: null };
    else void playChapter(now.id, token.value);
  };
  // Focus the play button, so that Enter plays the chapter that was just opened.
  const first = useRef<HTMLButtonElement>(null);
  useEffect(() => first.current?.focus({ preventScroll: true }), [now.id]);
  return (
    <div>
      <h3>{now.title}</h3>
      <p>
        <Explained text={now.idea} />
      </p>
      <p class="aside">
        <strong>What is done:</strong> {now.doing}
      </p>
      <div class="chapter-actions">
        <button
          type="button"
          ref={first}
          class={`button ${now.state === 'done' ? '' : 'button-primary'}`}
          data-play={now.id}
          disabled={tourBusy.value}
          onClick={play}
        >
          <Icon name="play" /> {now.state === 'running' ? 'Playing…' : now.state === 'ready' ? 'Play' : 'Play again'}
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

function Findings({ now }: { readonly now: TourChapter }): JSX.Element {
  return (
    <div>
      <dl class="rows findings" aria-live="polite" data-state={now.state}>
        {now.findings.map(({ label, value }, i) => (
          <div key={i}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
        {now.findings.length === 0 && (
          <div>
            <dt>{now.state === 'running' ? 'measuring…' : 'Nothing has been measured yet.'}</dt>
            <dd />
          </div>
        )}
      </dl>
      {now.state === 'done' && <Question key={now.id} now={now} />}
    </div>
  );
}

/** A multiple-choice question. After a choice it shows the correct answer with an explanation. */
function Question({ now }: { readonly now: TourChapter }): JSX.Element {
  const given = answers.value[now.id];
  const first = useRef<HTMLButtonElement>(null);
  const next = useRef<HTMLButtonElement>(null);
  useEffect(() => (given === undefined ? first : next).current?.focus({ preventScroll: true }), [given, tourBusy.value]);
  const chapters = tour.value?.chapters ?? [];
  const following = chapters[chapters.findIndex(each => each.id === now.id) + 1];
  return (
    <fieldset class="question">
      <legend>{now.question}</legend>
      {now.choices.map((choice, i) => (
        <button
          key={choice}
          type="button"
          ref={i === 0 ? first : null}
          class={
            given === undefined ? 'choice' : `choice ${i === now.right ? 'choice-right' : i === given ? 'choice-wrong' : 'choice-other'}`
          }
          aria-pressed={given === i}
          onClick={() => answer(now.id, i)}
        >
          {given !== undefined && i === now.right && <Icon name="check" />}
          {choice}
        </button>
      ))}
      {given !== undefined && (
        <p role="status">
          <strong>{given === now.right ? 'Right.' : 'Not quite.'}</strong> <Prose text={now.answer} />
        </p>
      )}
      {given !== undefined && following && (
        <button
          type="button"
          ref={next}
          class="button button-primary"
          disabled={tourBusy.value}
          onClick={() => (chosen.value = following.id)}
        >
          Next: {following.title}
        </button>
      )}
      {given !== undefined && !following && <Score chapters={chapters} />}
    </fieldset>
  );
}

function Score({ chapters }: { readonly chapters: readonly TourChapter[] }): JSX.Element {
  const answered = chapters.filter(({ id }) => answers.value[id] !== undefined);
  const right = answered.filter(each => answers.value[each.id] === each.right).length;
  return <p>{`That was the last chapter. You answered ${right} of ${answered.length} questions right.`}</p>;
}
