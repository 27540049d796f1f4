import { describe, expect, it } from 'vitest';
import {
  computeDiagramLayout,
  computeReplicationArrow,
  computeRouterArrow,
  type DiagramLayout,
  isCompactCard,
  type Rect,
} from '../src/model/topology.ts';

const WIDTHS = [296, 328, 560, 700, 930, 1050, 1500] as const;
const COUNTS = [1, 2, 3, 5, 8] as const;
const CASES = WIDTHS.flatMap(width => COUNTS.map(count => [width, count] as const));

function rects(layout: DiagramLayout): readonly Rect[] {
  return [layout.router, ...layout.cards];
}

function overlap(a: Rect, b: Rect): boolean {
  return a.x < b.x + b.width && b.x < a.x + a.width && a.y < b.y + b.height && b.y < a.y + a.height;
}

/** Returns the coordinates at which an SVG path starts. */
function startOf(path: string): readonly number[] {
  return /^M([-\d.]+) ([-\d.]+)/.exec(path)!.slice(1).map(Number);
}

describe('computeLayout', () => {
  it.each(CASES)('fits everything into %d pixels without overlap for %d members', (width, count) => {
    const layout = computeDiagramLayout(width, count);
    expect(layout.cards).toHaveLength(count);
    for (const [i, rect] of rects(layout).entries()) {
      expect(rect.x).toBeGreaterThanOrEqual(0);
      expect(rect.x + rect.width).toBeLessThanOrEqual(width + 0.01);
      expect(rect.y + rect.height).toBeLessThanOrEqual(layout.height);
      expect(
        rects(layout)
          .slice(i + 1)
          .some(other => overlap(rect, other)),
      ).toBe(false);
    }
  });

  it('puts members side by side if they fit, and stacks them otherwise', () => {
    expect(computeDiagramLayout(1050, 3).kind).toBe('columns');
    expect(computeDiagramLayout(1050, 5).kind).toBe('columns');
    expect(computeDiagramLayout(1050, 8).kind).toBe('stack');
    expect(computeDiagramLayout(328, 1).kind).toBe('stack');
  });

  it('detects narrow cards', () => {
    expect(computeDiagramLayout(1050, 3).cards.some(isCompactCard)).toBe(false);
    expect(computeDiagramLayout(1050, 5).cards.every(isCompactCard)).toBe(true);
  });
});

describe('arrows', () => {
  it.each(CASES)(
    'start at the router or the primary and have valid coordinates (%d pixels, %d members)',
    (width, count) => {
      const layout = computeDiagramLayout(width, count);
      const bottom = layout.router.y + layout.router.height;
      for (let i = 0; i < count; i += 1) {
        const arrow = computeRouterArrow(layout, i, i === 0 ? 'writes' : 'reads');
        expect(startOf(arrow.path)[1]).toBe(bottom);
        expect(arrow.path).not.toMatch(/NaN|Infinity|undefined/);
        if (i === 0) continue;
        const wal = computeReplicationArrow(layout, 0, i, 'shared');
        expect(startOf(wal.path)[0]).toBeGreaterThanOrEqual(layout.cards[0]!.x);
        expect(startOf(wal.path)[0]).toBeLessThanOrEqual(layout.cards[0]!.x + layout.cards[0]!.width);
        expect(wal.path).not.toMatch(/NaN|Infinity|undefined/);
      }
    },
  );

  it('can be drawn apart from the shared path', () => {
    const layout = computeDiagramLayout(1050, 3);
    expect(computeReplicationArrow(layout, 0, 1, 'separate').path).not.toBe(
      computeReplicationArrow(layout, 0, 1, 'shared').path,
    );
  });
});
