import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

export const GROWTH_PLOT = join(REPOSITORY_ROOT, "docs/pictures/growth.svg");

const SIZE = { width: 720, label: 190, bar: 460, row: 26, title: 30 };
const COLORS = { pgraft: "#2563eb", floor: "#9ca3af" };

/** One operation: a pair of bars for each database, on a scale of its own. */
function drawPanel([title = "", ...cells]: readonly string[], columns: readonly string[], top: number): string[] {
  const pairs = cells.map((cell) => cell.split("/").map(parseFloat));
  const scale = SIZE.bar / Math.max(...pairs.flat());
  const bar = (y: number, seconds: number, color: string): string => {
    const width = Math.round(seconds * scale);
    return `<rect x="${SIZE.label}" y="${y}" width="${width}" height="10" fill="${color}"/>` +
      `<text x="${SIZE.label + width + 5}" y="${y + 9}" font-size="10">${seconds} s</text>`;
  };
  return [
    `<text x="10" y="${top + 18}" font-weight="bold">${title}</text>`,
    ...pairs.flatMap(([own = 0, floor = 0], at) => {
      const y = top + SIZE.title + at * SIZE.row;
      const label = `<text x="20" y="${y + 15}">${columns[at]}</text>`;
      return [label, bar(y, own, COLORS.pgraft), bar(y + 11, floor, COLORS.floor)];
    }),
  ];
}

/** Draws the first table of docs/internals/growth.md. */
export async function renderGrowthPlot(): Promise<string> {
  const page = await Deno.readTextFile(join(REPOSITORY_ROOT, "docs/internals/growth.md"));
  const [table = ""] = /(?:^\|.*\n)+/m.exec(page) ?? [];
  const [[, ...columns] = [], , ...rows] = table.trim().split("\n").map((line) =>
    line.split("|").slice(1, -1).map((cell) => cell.trim())
  );
  const panelHeight = SIZE.title + columns.length * SIZE.row;
  const height = SIZE.title + rows.length * panelHeight + 10;
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${SIZE.width} ${height}" font-family="sans-serif" font-size="12">`,
    `<rect width="${SIZE.width}" height="${height}" fill="#fff"/>`,
    ...Object.entries({ pgraft: COLORS.pgraft, "by hand": COLORS.floor }).map(([name, color], at) =>
      `<rect x="${SIZE.label + at * 90}" y="12" width="20" height="10" fill="${color}"/>` +
      `<text x="${SIZE.label + at * 90 + 25}" y="21">${name}</text>`
    ),
    ...rows.flatMap((row, at) => drawPanel(row, columns, SIZE.title + at * panelHeight)),
    "</svg>\n",
  ].join("\n");
}

if (import.meta.main) await Deno.writeTextFile(GROWTH_PLOT, await renderGrowthPlot());
