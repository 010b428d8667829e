import { findNearestWord, messageOf, ownCommand, pause, systemClock } from "../../base/mod.ts";
import { EXIT } from "../../cli/framework/failure.ts";
import { readNamedText } from "../../cli/framework/input.ts";
import { untilInterrupted } from "../../cli/framework/interrupt.ts";
import type { Io } from "../../cli/framework/io.ts";
import { createPaint, formatLines } from "../../cli/framework/text.ts";
import { findLabPostgres, formatStopwatch, type LabOptions } from "../../cli/lab/cluster.ts";
import { createLabDirectory, removeLabDirectory } from "../../cli/lab/directory.ts";
import { StopListener } from "../../cli/lab/stop_listener.ts";
import { RUN_PGRAFT } from "../kits/nodes/program.ts";
import { FAULT_COMMANDS, type StandCommand } from "./commands.ts";
import { MACHINE_PARTS } from "./machine.ts";
import { Stand } from "./stand.ts";
import { enterPrivateNetwork, hasPrivateNetwork, parseStandLayout, STAND_SPREADS, StandRefusal } from "./system.ts";

const LOG_LINES = 25;
const REDRAW_MS = 400;
/** The header, the count of rows and a blank line. */
const EXTRA_LINES = 3;
const USAGE_WIDTH = 37;

/** The command line of `deno task stand`. */
export interface StandRequest {
  readonly nodes: number | null;
  readonly layout: keyof typeof STAND_SPREADS | null;
  readonly config: string | null;
  readonly postgres: number | null;
  readonly scripts: readonly string[];
}

/** Starts this program again in a private network, unless it is in one. */
export async function isolateStand(options: LabOptions): Promise<void> {
  if (hasPrivateNetwork()) return;
  // If PostgreSQL must be downloaded, this is the last chance. The download is cached.
  const directory = await createLabDirectory();
  await findLabPostgres(directory, options).finally(() => removeLabDirectory(directory));
  await enterPrivateNetwork([...ownCommand(), ...Deno.args]);
}

/** Prints the picture and the end of each node's log. */
export async function printStandEvidence(stand: Stand, lines: number): Promise<void> {
  for (const { id, node } of stand.machines) {
    const all = (await node.readLog()).filter((line) => !/code=router_client_rejected| audit: /.test(line));
    await stand.printLine(`Node ${id} logged:\n${all.slice(-lines).join("\n")}`);
    const server = await Deno.readTextFile(`${node.directory}/run/server.log`).catch(messageOf);
    const notable = server.split("\n").filter((line) => !/read-only transaction|STATEMENT:|pg_hba.conf/.test(line));
    await stand.printLine(`Its PostgreSQL logged:\n${notable.slice(-lines).join("\n")}`);
  }
  await runStandLine(stand, "watch");
  for (const { id, via, outcome } of stand.clients) {
    await stand.printLine(`The ${via} client of node ${id}: ${outcome}`);
  }
}

async function runUnattended(stand: Stand, scripts: readonly string[], io: Io): Promise<void> {
  try {
    for (const path of scripts) await runStandScript(stand, path);
    if (scripts.length > 0) return;
    for (const line of new TextDecoder().decode(await io.readInput()).split("\n")) {
      if (!await runStandLine(stand, line)) return;
    }
  } catch (error) {
    if (!stand.signal.aborted) await printStandEvidence(stand, LOG_LINES);
    throw error;
  }
}

/** Runs the stand, and returns the exit code. */
export async function runStand(request: StandRequest, io: Io): Promise<number> {
  const { nodes, config, postgres: major, scripts } = request;
  // The stand must still clean up after its terminal was closed.
  const printLine = (line: string): Promise<void> => io.out(formatLines(line)).catch(() => {});
  const spread = request.layout ? STAND_SPREADS[request.layout] : undefined;
  const layout = parseStandLayout(nodes, config === null ? "" : await readNamedText(io, config), spread);
  for (const path of scripts) await readStandScript(path);
  await isolateStand({ major, printLine });
  if (layout.ignored.length > 0) await printLine(`Without meaning here: ${layout.ignored.join(", ")}`);
  using stop = new StopListener();
  try {
    await using stand = new Stand({
      layout,
      major,
      program: [Deno.execPath(), ...RUN_PGRAFT],
      printLine,
      signal: stop.signal,
    });
    await stand.start();
    await (scripts.length === 0 && io.inIsTerminal ? runStandPrompt(stand, io) : runUnattended(stand, scripts, io));
    return EXIT.ok;
  } catch (error) {
    if (stop.isInterrupted) return EXIT.interrupted;
    await io.err(stop.explain(error));
    return EXIT.failure;
  }
}

/** Redraws the top of the terminal. The lines below are a scroll region, and the cursor stays there. */
async function keepPicture(stand: Stand, io: Io, signal: AbortSignal): Promise<void> {
  const below = `\x1b[${stand.machines.length + EXTRA_LINES + 1}r`;
  while (!signal.aborted) {
    const lines = [...await stand.draw(createPaint(io.color)), ""];
    await io.out(
      `\x1b7${below}\x1b[?7l${lines.map((line, at) => `\x1b[${at + 1}H${line}\x1b[K`).join("")}\x1b[?7h\x1b8`,
    );
    await pause(systemClock(), REDRAW_MS, signal);
  }
  await io.out("\x1b7\x1b[r\x1b8");
}

/** Reads commands from a terminal until exit or Ctrl-C. */
async function runStandPrompt(stand: Stand, io: Io): Promise<void> {
  const ending = new AbortController();
  if (io.outIsTerminal) await io.out(`\x1b[2J\x1b[${stand.machines.length + EXTRA_LINES + 1}H`);
  // The terminal may close first.
  const drawing = io.outIsTerminal && keepPicture(stand, io, ending.signal).catch(() => {});
  try {
    await stand.printLine(
      `Try: brainsplit primary, then flush, then check. Type help for more.\nLogs: ${stand.root}/node1.log\nA shell inside: sudo nsenter -t ${Deno.pid} -n -m`,
    );
    for (let goesOn = true; goesOn;) {
      await io.err("stand> ");
      const line = await Promise.race([io.readLine(), untilInterrupted(stand.signal)]);
      // An expectation compares with the roles before the fault.
      if (!line?.startsWith("expect")) stand.roles = await stand.leadingView() ?? stand.roles;
      goesOn = await runStandLine(stand, line ?? "exit").catch(async (error) => {
        await stand.printLine(messageOf(error));
        return true;
      });
    }
  } finally {
    ending.abort();
    await drawing;
  }
}

const EXIT_COMMAND: StandCommand = ["exit, quit, q", "", "Stop, and remove everything", () => {}];
const SCRIPT: StandCommand = [
  "script",
  "FILE",
  "Run a file of these commands",
  (stand, words) => runStandScript(stand, words.join(" ")),
];

const COMMANDS: readonly StandCommand[] = [...FAULT_COMMANDS, SCRIPT, [
  "help, h, ?",
  "",
  "Print this",
  ({ printLine }) => printLine(standHelp()),
], EXIT_COMMAND];

const COMMANDS_BY_NAME = new Map(COMMANDS.flatMap((command) => command[0].split(", ").map((name) => [name, command])));

/** Lists the commands. */
export function standHelp(): string {
  return [
    ...COMMANDS.map(([names, usage, help]) => `${names} ${usage}`.padEnd(USAGE_WIDTH) + help),
    "NODES: 1,2 or primary (the default), leader, standby1, standby2, standbys, all",
    "  with --layout: near (the primary's zone or site), far (the other), far1",
    `PART: ${MACHINE_PARTS.join(", ")}; by default all`,
  ].join("\n");
}

/** Splits a line into its command and arguments; null for a blank line or a comment. */
function parseStandLine(line: string): { readonly command: StandCommand; readonly words: string[] } | null {
  const words = line.trim().split(/\s+/);
  const name = words.splice(0, words[0] === "expect" ? 2 : 1).join(" ");
  if (name === "" || name.startsWith("#")) return null;
  const command = COMMANDS_BY_NAME.get(name);
  const [, usage] = command ?? [];
  if (usage === "" && words.length > 0) throw new StandRefusal(`${name} takes no arguments`);
  if (command) return { command, words };
  const meant = findNearestWord(name, COMMANDS_BY_NAME.keys());
  throw new StandRefusal(`There is no command "${name}"; ${meant ? `did you mean ${meant}` : "type help"}`);
}

/** Runs one line. Returns false if it says exit. */
export async function runStandLine(stand: Stand, line: string): Promise<boolean> {
  stand.signal.throwIfAborted();
  const parsed = parseStandLine(line);
  if (!parsed) return true;
  const [, , , run] = parsed.command;
  await run(stand, parsed.words);
  return parsed.command !== EXIT_COMMAND;
}

/** Reads a script, and checks the names of its commands. */
export async function readStandScript(path: string): Promise<string[]> {
  const text = await Deno.readTextFile(path).catch((error) => {
    throw new StandRefusal(`The script can't be read: ${messageOf(error)}`);
  });
  const lines = text.split("\n");
  if (lines.some((line) => parseStandLine(line)?.command === SCRIPT)) {
    throw new StandRefusal(`${path} runs another script; copy its lines instead`);
  }
  return lines;
}

/** Runs a script up to its first failure. Words such as `primary` keep their meaning until `expect healthy`. */
async function runStandScript(stand: Stand, path: string): Promise<void> {
  const startedMs = performance.now();
  for (const [at, line] of (await readStandScript(path)).entries()) {
    if (parseStandLine(line)) await stand.printLine(`${formatStopwatch(startedMs)}  ${line}`);
    const goesOn = await runStandLine(stand, line).catch((error) => {
      throw new Error(`${path}:${at + 1}: ${line}: ${messageOf(error)}`);
    });
    if (!goesOn) break;
  }
  await stand.printLine(`Passed: ${path}`);
}
