import { stripVTControlCharacters } from "node:util";

/** A terminal's screen at one moment. The lines keep their colour codes. */
export interface Frame {
  readonly atMs: number;
  readonly lines: readonly string[];
}

const CELL = { width: 8.5, height: 20 };
const MARGIN = 16;
/** How long the last frame stays. */
const REST_MS = 1500;
const STYLES: Readonly<Record<string, string>> = {
  "1": 'font-weight="bold"',
  "31": 'fill="#ff7b72"',
  "32": 'fill="#56d364"',
  "33": 'fill="#e3b341"',
};

function spans(line: string): string {
  const [plain = "", ...styled] = line.replaceAll("&", "&amp;").replaceAll("<", "&lt;").split("\x1b[");
  return plain + styled.map((part) => {
    const [, code = "", text = ""] = /^([\d;]*)m(.*)$/.exec(part) ?? [];
    return STYLES[code] ? `<tspan ${STYLES[code]}>${text}</tspan>` : text;
  }).join("");
}

/** Draws frames as an SVG that plays in a loop at their real speed. It has no script, so that GitHub shows it. */
export function filmSvg(frames: readonly Frame[]): string {
  const startMs = frames[0]?.atMs ?? 0;
  const totalMs = (frames.at(-1)?.atMs ?? 0) - startMs + REST_MS;
  const share = (frame?: Frame): string => frame ? ((frame.atMs - startMs) / totalMs).toFixed(3) : "1";
  const texts = frames.flatMap((frame, at) =>
    frame.lines.flatMap((line, row) => {
      if (line === "" || frames[at - 1]?.lines[row] === line) return [];
      const end = frames.slice(at).find(({ lines }) => lines[row] !== line);
      const animate = `<animate attributeName="opacity" calcMode="discrete" values="0;1;0" ` +
        `keyTimes="0;${share(frame)};${share(end)}" dur="${Math.round(totalMs)}ms" repeatCount="indefinite"/>`;
      // A viewer that does not animate shows the last frame.
      const place = `x="${MARGIN}" y="${MARGIN + (row + 0.75) * CELL.height}" opacity="${end ? 0 : 1}"`;
      return [`<text ${place} xml:space="preserve">${spans(line)}${animate}</text>`];
    })
  );
  const columns = Math.max(...frames.flatMap(({ lines }) => lines.map((one) => stripVTControlCharacters(one).length)));
  const rows = Math.max(...frames.map(({ lines }) => lines.findLastIndex((line) => line !== "") + 1));
  const [width, height] = [Math.ceil(columns * CELL.width) + 2 * MARGIN, rows * CELL.height + 2 * MARGIN];
  return [
    // The formatter would add white space to the lines.
    "<!-- deno-fmt-ignore-file -->",
    `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}" viewBox="0 0 ${width} ${height}" ` +
    `font-family="ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace" font-size="14" fill="#c9d1d9">`,
    `<rect width="100%" height="100%" rx="8" fill="#0d1117"/>`,
    ...texts,
    "</svg>\n",
  ].join("\n");
}
