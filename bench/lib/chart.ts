// Draws small horizontal bar charts in a grid, as SVG.

export interface BarPanel {
  readonly title: string;
  readonly unit: string;
  /** `text` is the value as it is printed beside the bar. */
  readonly bars: readonly {
    readonly label: string;
    readonly value: number;
    readonly text: string;
    readonly isHighlighted: boolean;
  }[];
}

const COLUMNS = 3;
const MARGIN = 16;
const PANEL = { width: 300, height: 132 };
const BAR = { left: 76, top: 38, maxWidth: 156, height: 14, spacing: 19 };

/** Returns the SVG. Each panel has its own scale, which begins at zero. */
export function barChart(panels: readonly BarPanel[]): string {
  const width = COLUMNS * PANEL.width + MARGIN;
  const height = Math.ceil(panels.length / COLUMNS) * PANEL.height + MARGIN;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${height}" width="${width}" height="${height}"`,
    '  font-family="system-ui, sans-serif" font-size="12" fill="#1f2937">',
    `<rect width="${width}" height="${height}" fill="#ffffff"/>`,
    ...panels.map((panel, i) => {
      const [x, y] = [MARGIN + (i % COLUMNS) * PANEL.width, MARGIN + Math.floor(i / COLUMNS) * PANEL.height];
      return `<g transform="translate(${x},${y})">${drawPanel(panel)}</g>`;
    }),
    '</svg>\n',
  ].join('\n');
}

function drawPanel({ title, unit, bars }: BarPanel): string {
  const greatest = Math.max(Number.MIN_VALUE, ...bars.map(({ value }) => value));
  return [
    `<text y="12" font-weight="600">${escapeXml(title)}</text>`,
    `<text y="28" font-size="11" fill="#6b7280">${escapeXml(unit)}</text>`,
    ...bars.flatMap(({ label, value, text, isHighlighted }, i) => {
      const [y, width] = [BAR.top + i * BAR.spacing, Math.round((value / greatest) * BAR.maxWidth)];
      const colour = isHighlighted ? '#2563eb' : '#b6bdc8';
      return [
        `<text y="${y + 11}">${escapeXml(label)}</text>`,
        `<rect x="${BAR.left}" y="${y}" width="${width}" height="${BAR.height}" fill="${colour}"/>`,
        `<text x="${BAR.left + width + 5}" y="${y + 11}">${escapeXml(text)}</text>`,
      ];
    }),
  ].join('');
}

const escapeXml = (text: string): string => text.replace(/&/g, '&amp;').replace(/</g, '&lt;').replace(/>/g, '&gt;');
