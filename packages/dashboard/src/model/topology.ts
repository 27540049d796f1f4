// Computes the geometry of the topology diagram. Each member is drawn as a card (an HTML element), and the arrows are
// SVG paths. Cards and arrows use the same coordinates.

/** A rectangle in the diagram, in CSS pixels. */
export interface Rect {
  readonly x: number;
  readonly y: number;
  readonly width: number;
  readonly height: number;
}

export interface DiagramArrow {
  /** SVG path data. The arrowhead is at the end of the path. */
  readonly path: string;
  /** The centre of the label. */
  readonly labelCenter: Point;
}

export interface Point {
  readonly x: number;
  readonly y: number;
}

/**
 * The positions of the router and the member cards. The cards are placed side by side if they fit (`columns`).
 * Otherwise they are stacked, with the arrows in the margins (`stack`).
 */
export interface DiagramLayout {
  readonly kind: 'columns' | 'stack';
  readonly width: number;
  readonly height: number;
  readonly router: Rect;
  readonly cards: readonly Rect[];
}

const CARD_WIDTH = { min: 168, compact: 252, max: 380 } as const;
export const MIN_CARD_HEIGHT = 196;
const COLUMN_GAP = 14;
const ROUTER_SIZE = { maxWidth: 620, height: 94, stackHeight: 152 } as const;
/** Vertical space for the arrows from the router to the cards. */
const ROUTER_ARROWS_HEIGHT = 72;
/** Vertical space for the WAL arrows below the cards. */
const WAL_ARROWS_HEIGHT = 56;
const WAL_ARROW_DEPTH = 32;
/**
 * Most WAL arrows overlap in one shared lane. An arrow in the separate lane is shifted by this many pixels so that it
 * stays visible.
 */
const SEPARATE_LANE_OFFSET = 9;
const STACK_DIMENSIONS = { left: 26, right: 22, routerGap: 40, gap: 34, maxWidth: 560 } as const;

/** True if a card is too narrow for text labels on all its buttons. */
export function isCompactCard(card: Rect): boolean {
  return card.width < CARD_WIDTH.compact;
}

export function computeDiagramLayout(
  width: number,
  cardCount: number,
  cardHeight: number = MIN_CARD_HEIGHT,
): DiagramLayout {
  const columnWidth = (width - COLUMN_GAP * (cardCount - 1)) / Math.max(1, cardCount);
  return columnWidth >= CARD_WIDTH.min && width >= 560
    ? columnsLayout(width, cardCount, Math.min(columnWidth, CARD_WIDTH.max), cardHeight)
    : stackLayout(width, cardCount, cardHeight);
}

function columnsLayout(width: number, cardCount: number, cardWidth: number, cardHeight: number): DiagramLayout {
  const usedWidth = cardCount * cardWidth + (cardCount - 1) * COLUMN_GAP;
  const routerWidth = Math.min(width, ROUTER_SIZE.maxWidth);
  const top = ROUTER_SIZE.height + ROUTER_ARROWS_HEIGHT;
  const cards = range(cardCount).map(i => ({
    x: (width - usedWidth) / 2 + i * (cardWidth + COLUMN_GAP),
    y: top,
    width: cardWidth,
    height: cardHeight,
  }));
  const router = { x: (width - routerWidth) / 2, y: 0, width: routerWidth, height: ROUTER_SIZE.height };
  return { kind: 'columns', width, height: top + cardHeight + WAL_ARROWS_HEIGHT, router, cards };
}

function stackLayout(width: number, cardCount: number, cardHeight: number): DiagramLayout {
  const usedWidth = Math.min(width, STACK_DIMENSIONS.maxWidth);
  const left = (width - usedWidth) / 2;
  const top = ROUTER_SIZE.stackHeight + STACK_DIMENSIONS.routerGap;
  const [x, cardWidth] = [left + STACK_DIMENSIONS.left, usedWidth - STACK_DIMENSIONS.left - STACK_DIMENSIONS.right];
  const cards = range(cardCount).map(i => ({
    x,
    y: top + i * (cardHeight + STACK_DIMENSIONS.gap),
    width: cardWidth,
    height: cardHeight,
  }));
  const router = { x: left, y: 0, width: usedWidth, height: ROUTER_SIZE.stackHeight };
  return {
    kind: 'stack',
    width,
    height: top + cardCount * (cardHeight + STACK_DIMENSIONS.gap) - STACK_DIMENSIONS.gap + 4,
    router,
    cards,
  };
}

/** Returns the arrow from the router to a member, for writes or reads. */
export function computeRouterArrow(layout: DiagramLayout, index: number, traffic: 'writes' | 'reads'): DiagramArrow {
  const card = layout.cards[index]!;
  const { router } = layout;
  if (layout.kind === 'stack') {
    const x = card.x - (traffic === 'writes' ? 10 : 20);
    const y = card.y + (traffic === 'writes' ? 26 : 40);
    const bottom = router.y + router.height;
    return {
      path: `M${x} ${bottom}V${y - 8}q0 8 8 8H${card.x - 2}`,
      labelCenter: { x: card.x + card.width / 2, y: card.y - 15 },
    };
  }
  const cardCount = layout.cards.length;
  const from = { x: router.x + (router.width * (index + 0.5)) / cardCount, y: router.y + router.height };
  const to = { x: card.x + card.width / 2, y: card.y - 3 };
  const bend = (to.y - from.y) * 0.55;
  const path = `M${round(from.x)} ${from.y}C${round(from.x)} ${round(from.y + bend)} ${round(to.x)} ${round(to.y - bend)} ${round(to.x)} ${to.y}`;
  return { path, labelCenter: { x: round(to.x), y: to.y - 28 } };
}

/**
 * Returns the WAL arrow from a replica's upstream to the replica. Both are given as indexes into `layout.cards`.
 * Healthy streams from the primary are drawn in the `shared` lane. Cascading, cloning and unhealthy streams are drawn
 * in the `separate` lane, which runs beside the shared lane.
 */
export function computeReplicationArrow(
  layout: DiagramLayout,
  upstreamIndex: number,
  replicaIndex: number,
  lane: 'shared' | 'separate',
): DiagramArrow {
  const from = layout.cards[upstreamIndex]!;
  const to = layout.cards[replicaIndex]!;
  const offset = lane === 'separate' ? SEPARATE_LANE_OFFSET : 0;
  return layout.kind === 'stack' ? walArrowInMargin(from, to, offset) : walArrowBelowCards(from, to, offset);
}

function walArrowBelowCards(from: Rect, to: Rect, offset: number): DiagramArrow {
  const direction = to.x > from.x ? 1 : -1;
  const [start, end, bottom] = [
    round(from.x + from.width / 2) - offset * direction,
    round(to.x + to.width / 2),
    from.y + from.height,
  ];
  const depth = bottom + WAL_ARROW_DEPTH + offset;
  const path = `M${start} ${bottom}V${depth - 12}q0 12 ${12 * direction} 12H${end - 12 * direction}q${12 * direction} 0 ${12 * direction} -12V${bottom + 3}`;
  return { path, labelCenter: { x: end, y: bottom + WAL_ARROW_DEPTH + 4 } };
}

function walArrowInMargin(from: Rect, to: Rect, offset: number): DiagramArrow {
  const [start, end, right] = [from.y + 60 + offset, to.y + 32, from.x + from.width];
  const [x, direction] = [right + 11 + offset, end > start ? 1 : -1];
  return {
    path: `M${right} ${start}H${x - 8}q8 0 8 ${8 * direction}V${end - 8 * direction}q0 ${8 * direction} -8 ${8 * direction}H${right + 3}`,
    labelCenter: { x: right, y: end },
  };
}

function range(length: number): readonly number[] {
  return Array.from({ length }, (_, i) => i);
}

function round(value: number): number {
  return Math.round(value * 10) / 10;
}
