// Converts coordinates of the topology layout into CSS.

import type { Point, Rect } from '../model/topology.ts';

/** Returns the inline style that puts an element at a point or into a rectangle of the diagram. */
export function placed(place: Point | Rect): Record<string, string> {
  const style: Record<string, string> = { left: `${place.x}px`, top: `${place.y}px` };
  if ('width' in place) {
    style['width'] = `${place.width}px`;
    style['height'] = `${place.height}px`;
  }
  return style;
}
