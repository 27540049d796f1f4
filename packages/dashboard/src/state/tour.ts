// The state of the guided tour, and the actions that control it.

import { computed, type ReadonlySignal, type Signal, signal } from '@preact/signals';
import type { TourChapter, TourDocument } from '../../../server/src/api/types.ts';
import { ApiError, askTour, fetchTour } from '../api/client.ts';

/** Null while the tour is closed. */
export const tour: Signal<TourDocument | null> = signal(null);
/** The ID of the chapter that the user has selected. */
export const chosen: Signal<string | null> = signal(null);
/** The error message of the last request, if it failed. */
export const tourFailure: Signal<string | null> = signal(null);
/** True while a request is running. Its response arrives only when the action has finished. */
export const tourBusy: Signal<boolean> = signal(false);

/** The user's answers, by chapter ID. */
export const answers: Signal<Readonly<Record<string, number>>> = signal({});

export function answer(id: string, choice: number): void {
  answers.value = { ...answers.value, [id]: choice };
}

export const chapter: ReadonlySignal<TourChapter | null> = computed(() => {
  const chapters = tour.value?.chapters ?? [];
  return chapters.find(each => each.id === chosen.value) ?? chapters[0] ?? null;
});

const POLL_MS = 400;
/** Counts how often the tour was opened, so that the polling loop of an earlier opening stops. */
const opened: Signal<number> = signal(0);

/** Opens the tour and polls its state until it is closed. A late response does not reopen it. */
export async function openTour(): Promise<void> {
  const time = opened.value + 1;
  opened.value = time;
  tour.value = await fetchTour().catch(() => null);
  while (tour.value !== null && opened.value === time) {
    await new Promise(resolve => {
      setTimeout(resolve, POLL_MS);
    });
    const known = await fetchTour().catch(() => null);
    if (known && tour.value !== null && opened.value === time) tour.value = known;
  }
}

export async function playChapter(id: string, token: string): Promise<void> {
  chosen.value = id;
  const { [id]: _before, ...others } = answers.value;
  answers.value = others;
  await wish('POST', `tour/chapters/${id}`, token);
}

/** Stops the blog's workload if it is running, and closes the tour. If stopping fails, the tour stays open once to show the error. */
export async function closeTour(token: string | null): Promise<void> {
  tourFailure.value = null;
  if (tour.value?.state === 'on' && token !== null) await wish('DELETE', 'tour', token);
  if (tourFailure.value === null) tour.value = null;
}

async function wish(method: 'POST' | 'DELETE', path: string, token: string): Promise<void> {
  tourBusy.value = true;
  tourFailure.value = null;
  try {
    await askTour(method, path, token);
  } catch (error) {
    tourFailure.value = error instanceof ApiError ? `${error.message} ${error.action}` : String(error);
  } finally {
    const known = await fetchTour().catch(() => null);
    if (known && tour.value) tour.value = known;
    tourBusy.value = false;
  }
}
