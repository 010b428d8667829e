/** A node's memory on each day, in MB. */
export interface Curve {
  readonly label: string;
  readonly megabytes: readonly number[];
}

const AREA = { left: 70, top: 40, width: 620, height: 200 };
const GRID = { megabytes: 50, days: 5 };
const COLORS = ["#2563eb", "#16a34a", "#dc2626"];

/** Returns 0 and the multiples of `step`, up to `last`. */
function ticks(step: number, last: number): number[] {
  return Array.from({ length: Math.floor(last / step) + 1 }, (_, at) => at * step);
}

/** Draws memory against days as SVG. */
export function drawCurves(curves: readonly Curve[]): string {
  const days = Math.max(...curves.map(({ megabytes }) => megabytes.length));
  const top = GRID.megabytes * Math.ceil(Math.max(...curves.flatMap(({ megabytes }) => megabytes)) / GRID.megabytes);
  const xOf = (day: number): number => Math.round(AREA.left + AREA.width * day / days);
  const yOf = (megabytes: number): number => Math.round(AREA.top + AREA.height * (1 - megabytes / top));
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 270" font-family="sans-serif" font-size="12">`,
    `<rect width="720" height="270" fill="#fff"/>`,
    `<text x="10" y="22" font-weight="bold">anonymous memory</text>`,
    ...ticks(GRID.megabytes, top).map((megabytes) =>
      `<path d="M${AREA.left} ${yOf(megabytes)}h${AREA.width}" stroke="#e5e7eb"/>` +
      `<text x="${AREA.left - 6}" y="${yOf(megabytes) + 4}" text-anchor="end">${megabytes} MB</text>`
    ),
    ...ticks(GRID.days, days).map((day) =>
      `<text x="${xOf(day)}" y="${yOf(0) + 18}" text-anchor="middle">day ${day}</text>`
    ),
    ...curves.map(({ label, megabytes }, at) => {
      const color = COLORS[at % COLORS.length];
      const points = megabytes.map((value, index) => `${xOf(index + 1)},${yOf(value)}`).join(" ");
      const x = 200 + at * 100;
      return `<polyline points="${points}" fill="none" stroke="${color}" stroke-width="2"/>` +
        `<rect x="${x}" y="17" width="16" height="3" fill="${color}"/><text x="${x + 20}" y="22">${label}</text>`;
    }),
    "</svg>\n",
  ].join("\n");
}
