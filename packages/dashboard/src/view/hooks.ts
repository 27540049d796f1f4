// Preact hooks that track the browser's colour scheme and the size of an element.

import type { RefObject } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';

const DARK_SCHEME_QUERY = '(prefers-color-scheme: dark)';

/**
 * Returns the user's preferred colour scheme, and re-renders the component when the preference changes. Charts need
 * this hook because style sheets do not apply to the content of a canvas.
 */
export function useColorScheme(): 'dark' | 'light' {
  const [dark, setDark] = useState(() => matchMedia(DARK_SCHEME_QUERY).matches);
  useEffect(() => {
    const query = matchMedia(DARK_SCHEME_QUERY);
    const update = (): void => setDark(query.matches);
    query.addEventListener('change', update);
    return () => query.removeEventListener('change', update);
  }, []);
  return dark ? 'dark' : 'light';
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
