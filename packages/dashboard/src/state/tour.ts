// The state of the guided tour, and the actions that control it.

import { computed, effect, type ReadonlySignal, type Signal, signal } from '@preact/signals';
import type { TourChapter, TourStatus } from '../../../server/src/api/types.ts';
import { ApiError, fetchTour, sendTourRequest } from '../api/client.ts';

/** The tour's status, as last fetched from the server. Null while the tour is closed. */
export const tourStatus: Signal<TourStatus | null> = signal(null);
/** The ID of the chapter that the user has selected. */
export const selectedChapterId: Signal<string | null> = signal(null);
/** The error message of the last request, if it failed. */
export const tourErrorMessage: Signal<string | null> = signal(null);
/** True while a tour request is pending. The server responds only when the requested action has finished. */
export const isTourBusy: Signal<boolean> = signal(false);

/** The user's answers, by chapter ID. */
export const quizAnswers: Signal<Readonly<Record<string, number>>> = signal({});

/** Only the first answer counts, because it reveals the solution. */
export function answerQuiz(id: string, choice: number): void {
  quizAnswers.value = { [id]: choice, ...quizAnswers.value };
}

export const currentChapter: ReadonlySignal<TourChapter | null> = computed(() => {
  const chapters = tourStatus.value?.chapters ?? [];
  return chapters.find(chapter => chapter.id === selectedChapterId.value) ?? chapters[0] ?? null;
});

const POLL_MS = 400;
/**
 * Counts how often the tour was opened. A polling loop stops when the count changes, so reopening the tour does not
 * leave two loops running.
 */
const openCount: Signal<number> = signal(0);

/**
 * Opens the tour and polls its state until the tour is closed. A response that arrives after closing does not reopen
 * the tour.
 */
export async function openTour(): Promise<void> {
  const generation = openCount.value + 1;
  openCount.value = generation;
  tourStatus.value = await fetchTour().catch(() => null);
  while (tourStatus.value !== null && openCount.value === generation) {
    await new Promise(resolve => {
      setTimeout(resolve, POLL_MS);
    });
    const latest = await fetchTour().catch(() => null);
    if (latest && tourStatus.value !== null && openCount.value === generation) tourStatus.value = latest;
  }
}

const STORAGE_KEY = 'understudy.tour';

/** Restores the tour as this tab last showed it, because its workload goes on during a reload. */
export function keepTourAcrossReloads(): void {
  const saved = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? '{}') as {
    isOpen?: boolean;
    chapterId?: string | null;
    answers?: Record<string, number>;
  };
  selectedChapterId.value = saved.chapterId ?? null;
  quizAnswers.value = saved.answers ?? {};
  if (saved.isOpen) void openTour();
  effect(() => {
    const now = { isOpen: tourStatus.value !== null, chapterId: selectedChapterId.value, answers: quizAnswers.value };
    sessionStorage.setItem(STORAGE_KEY, JSON.stringify(now satisfies typeof saved));
  });
}

export async function playChapter(id: string, token: string): Promise<void> {
  selectedChapterId.value = id;
  const { [id]: _previousAnswer, ...otherAnswers } = quizAnswers.value;
  quizAnswers.value = otherAnswers;
  await runTourRequest('POST', `tour/chapters/${id}`, token);
}

/**
 * Stops the tour's sample workload if the workload is running, then closes the tour. If the stop request fails, the
 * tour stays open to show the error.
 */
export async function closeTour(token: string | null): Promise<void> {
  tourErrorMessage.value = null;
  if (tourStatus.value?.state === 'on' && token !== null) await runTourRequest('DELETE', 'tour', token);
  if (tourErrorMessage.value === null) tourStatus.value = null;
}

async function runTourRequest(method: 'POST' | 'DELETE', path: string, token: string): Promise<void> {
  isTourBusy.value = true;
  tourErrorMessage.value = null;
  try {
    await sendTourRequest(method, path, token);
  } catch (error) {
    tourErrorMessage.value = error instanceof ApiError ? `${error.message} ${error.action}` : String(error);
  } finally {
    const latest = await fetchTour().catch(() => null);
    if (latest && tourStatus.value) tourStatus.value = latest;
    isTourBusy.value = false;
  }
}
