// Converts coordinates of the topology layout into CSS.

import type { Point, Rect } from '../model/topology.ts';

/** Returns the inline style that puts an element at a point or into a rectangle of the diagram. */
export function positionStyle(position: Point | Rect): Record<string, string> {
  const style: Record<string, string> = { left: `${position.x}px`, top: `${position.y}px` };
  if ('width' in position) {
    style['width'] = `${position.width}px`;
    style['height'] = `${position.height}px`;
  }
  return style;
}
