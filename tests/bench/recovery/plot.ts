/** The throughput in each second from `FIRST_SECOND` on, as a share of that before the fault. */
export interface Curve {
  readonly label: string;
  readonly shares: readonly number[];
}

/** The plot's range, in seconds since the fault. */
export const FIRST_SECOND = -5;
export const LAST_SECOND = 100;

const AREA = { left: 60, top: 40, width: 640, height: 200 };
const PANEL_HEIGHT = 290;
const MAX_SHARE = 1.25;
const COLORS = ["#2563eb", "#16a34a", "#9ca3af", "#dc2626"];

function xOf(second: number): number {
  return Math.round(AREA.left + AREA.width * (second - FIRST_SECOND) / (LAST_SECOND - FIRST_SECOND));
}

function yOf(share: number): number {
  return Math.round(AREA.top + AREA.height * (1 - Math.min(share, MAX_SHARE) / MAX_SHARE));
}

function drawPanel(title: string, curves: readonly Curve[]): string[] {
  const bottom = AREA.top + AREA.height;
  return [
    `<text x="10" y="22" font-weight="bold">${title}</text>`,
    ...[0, 0.5, 1].map((share) =>
      `<path d="M${AREA.left} ${yOf(share)}h${AREA.width}" stroke="#e5e7eb"/>` +
      `<text x="${AREA.left - 6}" y="${yOf(share) + 4}" text-anchor="end">${100 * share} %</text>`
    ),
    ...[0, 20, 40, 60, 80, 100].map((second) =>
      `<text x="${xOf(second)}" y="${bottom + 18}" text-anchor="middle">${second} s</text>`
    ),
    ...curves.map(({ label, shares }, at) => {
      const color = COLORS[at % COLORS.length];
      const points = shares.map((share, index) => `${xOf(FIRST_SECOND + index + 0.5)},${yOf(share)}`).join(" ");
      const x = 130 + at * 145;
      return `<polyline points="${points}" fill="none" stroke="${color}" stroke-width="2"/>` +
        `<rect x="${x}" y="17" width="16" height="3" fill="${color}"/><text x="${x + 20}" y="22">${label}</text>`;
    }),
  ];
}

/** Draws throughput against time as SVG, with one panel for each fault. */
export function drawCurves(panels: ReadonlyMap<string, readonly Curve[]>): string {
  const height = panels.size * PANEL_HEIGHT;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 ${height}" font-family="sans-serif" font-size="12">`,
    `<rect width="720" height="${height}" fill="#fff"/>`,
    ...[...panels].flatMap(([title, curves], at) => [
      `<g transform="translate(0 ${at * PANEL_HEIGHT})">`,
      ...drawPanel(title, curves),
      "</g>",
    ]),
    "</svg>\n",
  ].join("\n");
}
