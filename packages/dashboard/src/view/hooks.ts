// Preact hooks that track the browser's colour scheme, the width of the screen and the size of an element.

import type { RefObject } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';

/**
 * Returns the user's preferred colour scheme, and re-renders the component when the preference changes. Charts need
 * this hook because style sheets do not apply to the content of a canvas.
 */
export function useColorScheme(): 'dark' | 'light' {
  return useMediaQuery('(prefers-color-scheme: dark)') ? 'dark' : 'light';
}

/** Returns true on a screen as narrow as a phone's. The style sheets use the same width. */
export function useIsPhone(): boolean {
  return useMediaQuery('(width < 560px)');
}

function useMediaQuery(text: string): boolean {
  const [matches, setMatches] = useState(() => matchMedia(text).matches);
  useEffect(() => {
    const query = matchMedia(text);
    const update = (): void => setMatches(query.matches);
    update();
    query.addEventListener('change', update);
    return () => query.removeEventListener('change', update);
  }, [text]);
  return matches;
}

/**
 * Returns a ref to attach to an element, and that element's current width and height in CSS pixels. Both are 0 until
 * the first layout.
 */
export function useElementSize<T extends HTMLElement>(): readonly [RefObject<T | null>, number, number] {
  const element = useRef<T>(null);
  const [width, setWidth] = useState(0);
  const [height, setHeight] = useState(0);
  useLayoutEffect(() => {
    const observed = element.current!;
    const measure = (): void => {
      setWidth(observed.clientWidth);
      setHeight(observed.clientHeight);
    };
    measure();
    const observer = new ResizeObserver(measure);
    observer.observe(observed);
    return () => observer.disconnect();
  }, []);
  return [element, width, height];
}
