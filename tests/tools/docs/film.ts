/**
 * Records a failover in the real demo, and writes it as the animated picture of the README.
 *
 * @module
 */
import { join } from "node:path";
import { stripVTControlCharacters } from "node:util";
import { pause, systemClock } from "../../../base/mod.ts";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { filmSvg, type Frame } from "./film_svg.ts";

const PICTURE = join(REPOSITORY_ROOT, "docs/pictures/failover.svg");
/** How long the viewer gets to read each state. */
const READ_MS = 3_500;
const WAIT_MS = 120_000;
/** The demo begins each redraw with the first, and ends each line with the second. */
const HOME = "\x1b[H";
const LINE_END = "\x1b[K";

const demo = [Deno.execPath(), ...RUN_PGRAFT, "demo"].map((word) => `'${word}'`).join(" ");
// script(1) gives the demo a terminal.
const child = new Deno.Command("script", {
  args: ["-qec", `stty cols 120 rows 40; exec ${demo}`, "/dev/null"],
  env: { BROWSER: "", NO_COLOR: "", TERM: "xterm-256color", SHELL: "/bin/sh" },
  stdin: "piped",
  stdout: "piped",
}).spawn();
const keys = child.stdin.getWriter();
const press = (key: string): Promise<void> => keys.write(new TextEncoder().encode(key));
const frames: Frame[] = [];

async function record(): Promise<void> {
  let screen = "";
  for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
    screen = (screen + text).split(HOME).at(-1) ?? "";
    // The keys are left out for their width, and what follows them for its token and password.
    const [shown = "", rest] = screen.split("Keys:");
    if (rest === undefined) continue;
    frames.push({ atMs: performance.now(), lines: shown.split(LINE_END).map((line) => line.replace(/^\s*\n/, "")) });
    screen = "";
  }
}

async function linger(on: RegExp): Promise<void> {
  await until(() => on.test(stripVTControlCharacters(frames.at(-1)?.lines.join("\n") ?? "")) || null, {
    what: `the demo shows ${on}`,
    timeoutMs: WAIT_MS,
  });
  await pause(systemClock(), READ_MS);
}

const recording = record();
try {
  await linger(/streaming[^]*streaming[^]*none lost/);
  const fromMs = performance.now() - READ_MS;
  await press("k");
  await linger(/was killed: .* is now the primary/);
  await press("b");
  await linger(/streaming[^]*streaming[^]*none lost[^]*was restarted: .* is still the primary/);
  await Deno.writeTextFile(PICTURE, filmSvg(frames.filter(({ atMs }) => atMs >= fromMs)));
} finally {
  await press("q");
  await Promise.all([recording, child.status]);
}
