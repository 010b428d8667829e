import {
  findNearestWord,
  messageOf,
  pause,
  systemClock,
} from "../../base/mod.ts";
import { untilInterrupted } from "../ctl/change.ts";
import { readNamedFile } from "../ctl/session.ts";
import { ownCommand } from "../demo/cluster.ts";
import { listenForDemoStop } from "../demo/demo.ts";
import {
  createDemoDirectory,
  findDemoPrograms,
  removeDemoDirectory,
} from "../demo/session.ts";
import { createPaint, escapeLines, EXIT, type Io } from "../io.ts";
import { drawStand, numberArgument, type StandCommand } from "./arguments.ts";
import { CHECK_COMMANDS } from "./check_commands.ts";
import { MACHINE_PARTS } from "./machine.ts";
import { MACHINE_COMMANDS } from "./machine_commands.ts";
import { NETWORK_COMMANDS } from "./network_commands.ts";
import {
  fetchLeadingView,
  type Stand,
  type StandOptions,
  startStand,
} from "./stand.ts";
import {
  enterPrivateNetwork,
  hasPrivateNetwork,
  parseStandLayout,
  StandRefusal,
} from "./system.ts";

const LOG_LINES = 25;
const REDRAW_MS = 400;
/** The header, the count of rows and a blank line. */
const EXTRA_LINES = 3;
const MAX_FRAMES = 3600;
const FRAME_MS = 1000;
const USAGE_WIDTH = 37;

/** The command line of `pgraft stand`. */
export interface StandRequest {
  readonly nodes: number | null;
  readonly config: string | null;
  readonly postgres: number | null;
  readonly scripts: readonly string[];
}

/** Starts this program again in a private network, unless it is in one. */
export async function isolateStand(
  options: Pick<StandOptions, "major" | "say">,
): Promise<void> {
  if (hasPrivateNetwork()) return;
  // If PostgreSQL must be downloaded, this is the last chance. The download is cached.
  const directory = await createDemoDirectory();
  await findDemoPrograms(directory, options).finally(() =>
    removeDemoDirectory(directory)
  );
  await enterPrivateNetwork([...ownCommand(), ...Deno.args]);
}

/** Prints the picture and the end of each node's log. */
export async function printStandEvidence(
  stand: Stand,
  lines: number,
): Promise<void> {
  for (const { id, node, directory } of stand.machines) {
    const all = (await node.lastLines(Infinity)).split("\n").filter((line) =>
      !/refused a client| audit: /.test(line)
    );
    await stand.say(`Node ${id} logged:\n${all.slice(-lines).join("\n")}`);
    const server = await Deno.readTextFile(`${directory}/run/server.log`).catch(
      messageOf,
    );
    const notable = server.split("\n").filter((line) =>
      !/read-only transaction|STATEMENT:|pg_hba.conf/.test(line)
    );
    await stand.say(
      `Its PostgreSQL logged:\n${notable.slice(-lines).join("\n")}`,
    );
  }
  await runStandLine(stand, "watch");
  for (const { id, via, outcome } of stand.clients.all) {
    await stand.say(`The ${via} client of node ${id}: ${outcome}`);
  }
}

async function runUnattended(
  stand: Stand,
  scripts: readonly string[],
  io: Io,
): Promise<void> {
  try {
    for (const path of scripts) await runStandScript(stand, path);
    if (scripts.length > 0) return;
    for (
      const line of new TextDecoder().decode(await io.readInput()).split("\n")
    ) {
      if (!await runStandLine(stand, line)) return;
    }
  } catch (error) {
    if (!stand.signal.aborted) await printStandEvidence(stand, LOG_LINES);
    throw error;
  }
}

/** Runs `pgraft stand`, and returns the exit code. */
export async function runStand(
  { nodes, config, postgres: major, scripts }: StandRequest,
  io: Io,
): Promise<number> {
  // The stand must still clean up after its terminal was closed.
  const say = (line: string): Promise<void> =>
    io.out(`${escapeLines(line)}\n`).catch(() => {});
  const layout = parseStandLayout(
    nodes,
    config === null
      ? ""
      : new TextDecoder().decode(await readNamedFile(io, config)),
  );
  for (const path of scripts) await readStandScript(path);
  await isolateStand({ major, say });
  if (layout.ignored.length > 0) {
    await say(`Without meaning here: ${layout.ignored.join(", ")}`);
  }
  const { signal, failure, release } = listenForDemoStop();
  try {
    await using stand = await startStand({
      layout,
      major,
      program: ownCommand(),
      say,
      signal,
    });
    if (scripts.length === 0 && io.inIsTerminal) {
      await runStandPrompt(stand, io);
    } else await runUnattended(stand, scripts, io);
    return EXIT.ok;
  } catch (error) {
    if (signal.aborted && failure() === null) return EXIT.interrupted;
    await io.err(
      `pgraft: ${escapeLines(failure()?.stack ?? messageOf(error))}\n`,
    );
    return EXIT.failure;
  } finally {
    release();
  }
}

/** Redraws the top of the terminal. The lines below scroll, and keep the cursor. */
async function keepPicture(
  stand: Stand,
  io: Io,
  signal: AbortSignal,
): Promise<void> {
  const below = `\x1b[${stand.machines.length + EXTRA_LINES + 1}r`;
  while (!signal.aborted) {
    const lines = [...await drawStand(stand, createPaint(io.color)), ""];
    await io.out(
      `\x1b7${below}\x1b[?7l${
        lines.map((line, at) => `\x1b[${at + 1}H${line}\x1b[K`).join("")
      }\x1b[?7h\x1b8`,
    );
    await pause(systemClock(), REDRAW_MS, signal);
  }
  await io.out("\x1b7\x1b[r\x1b8");
}

/** Reads commands from a terminal until exit or Ctrl-C. */
async function runStandPrompt(stand: Stand, io: Io): Promise<void> {
  const ending = new AbortController();
  if (io.outIsTerminal) {
    await io.out(`\x1b[2J\x1b[${stand.machines.length + EXTRA_LINES + 1}H`);
  }
  // The terminal may close first.
  const drawing = io.outIsTerminal &&
    keepPicture(stand, io, ending.signal).catch(() => {});
  try {
    await stand.say(
      `Try: brainsplit primary, then flush, then check. Type help for more.\nLogs: ${stand.root}/node1.log\nA shell inside: sudo nsenter -t ${Deno.pid} -n -m`,
    );
    for (let goesOn = true; goesOn;) {
      await io.err("stand> ");
      const line = await Promise.race([
        io.readLine(),
        untilInterrupted(stand.signal),
      ]);
      // An expectation compares with the roles before the fault.
      if (!line?.startsWith("expect")) {
        stand.roles = await fetchLeadingView(stand) ?? stand.roles;
      }
      goesOn = await runStandLine(stand, line ?? "exit").catch(
        async (error) => {
          await stand.say(messageOf(error));
          return true;
        },
      );
    }
  } finally {
    ending.abort();
    await drawing;
  }
}

const EXIT_COMMAND: StandCommand = {
  names: ["exit", "quit", "q"],
  usage: "",
  help: "Stop, and remove everything",
  run: () => {},
};
const SCRIPT: StandCommand = {
  names: ["script"],
  usage: "FILE",
  help: "Run a file of these commands",
  run: (stand, words) => runStandScript(stand, words.join(" ")),
};

const COMMANDS: readonly StandCommand[] = [
  ...NETWORK_COMMANDS,
  ...MACHINE_COMMANDS,
  ...CHECK_COMMANDS,
  {
    names: ["watch"],
    usage: "[N]",
    help: "Print the picture, each second N times",
    run: async (stand, [count = "1"]) => {
      for (
        let left = numberArgument(count, "a number", 1, MAX_FRAMES);
        left > 0 && !stand.signal.aborted;
        left--
      ) {
        await stand.say(
          (await drawStand(stand, createPaint(false))).join("\n"),
        );
        if (left > 1) await pause(systemClock(), FRAME_MS, stand.signal);
      }
    },
  },
  SCRIPT,
  {
    names: ["help", "h", "?"],
    usage: "",
    help: "Print this",
    run: ({ say }) => say(standHelp()),
  },
  EXIT_COMMAND,
];

/** Lists the commands. */
export function standHelp(): string {
  return [
    ...COMMANDS.map(({ names, usage, help }) =>
      `${names.join(", ")} ${usage}`.padEnd(USAGE_WIDTH) + help
    ),
    "NODES: 1,2 or primary (the default), leader, standby1, standby2, standbys, all",
    `PART: ${MACHINE_PARTS.join(", ")}; by default all`,
  ].join("\n");
}

/** Splits a line into its command and arguments; null for a blank line or a comment. */
export function parseStandLine(
  line: string,
): { readonly command: StandCommand; readonly words: string[] } | null {
  const words = line.trim().split(/\s+/);
  const name = words.splice(0, words[0] === "expect" ? 2 : 1).join(" ");
  if (name === "" || name.startsWith("#")) return null;
  const command = COMMANDS.find(({ names }) => names.includes(name));
  if (command?.usage === "" && words.length > 0) {
    throw new StandRefusal(`${name} takes no arguments`);
  }
  if (command) return { command, words };
  const meant = findNearestWord(name, COMMANDS.flatMap(({ names }) => names));
  throw new StandRefusal(
    `There is no command "${name}"; ${
      meant ? `did you mean ${meant}` : "type help"
    }`,
  );
}

/** Runs one line. Returns false if it says exit. */
export async function runStandLine(
  stand: Stand,
  line: string,
): Promise<boolean> {
  stand.signal.throwIfAborted();
  const parsed = parseStandLine(line);
  await parsed?.command.run(stand, parsed.words);
  return parsed?.command !== EXIT_COMMAND;
}

/** Reads a script, and checks the names of its commands. */
export async function readStandScript(path: string): Promise<string[]> {
  const text = await Deno.readTextFile(path).catch((error) => {
    throw new StandRefusal(`The script can't be read: ${messageOf(error)}`);
  });
  const lines = text.split("\n");
  if (lines.some((line) => parseStandLine(line)?.command === SCRIPT)) {
    throw new StandRefusal(
      `${path} runs another script; copy its lines instead`,
    );
  }
  return lines;
}

/** Runs a script up to its first failure. Words such as `primary` keep their meaning until `expect healthy`. */
async function runStandScript(
  stand: Stand,
  path: string,
): Promise<void> {
  const startedMs = performance.now();
  for (const [at, line] of (await readStandScript(path)).entries()) {
    if (parseStandLine(line)) {
      await stand.say(
        `${
          ((performance.now() - startedMs) / 1000).toFixed(1).padStart(5)
        } s  ${line}`,
      );
    }
    const goesOn = await runStandLine(stand, line).catch((error) => {
      throw new Error(`${path}:${at + 1}: ${line}: ${messageOf(error)}`);
    });
    if (!goesOn) break;
  }
  await stand.say(`Passed: ${path}`);
}
