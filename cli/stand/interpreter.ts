import {
  findNearestWord,
  messageOf,
  pause,
  systemClock,
} from "../../base/mod.ts";
import { createPaint } from "../style.ts";
import { numberArgument, type StandCommand } from "./arguments.ts";
import { CHECK_COMMANDS } from "./check_commands.ts";
import { MACHINE_PARTS } from "./machine.ts";
import { MACHINE_COMMANDS } from "./machine_commands.ts";
import { NETWORK_COMMANDS } from "./network_commands.ts";
import { drawStand } from "./picture.ts";
import type { Stand } from "./stand.ts";
import { StandRefusal } from "./system.ts";

const MAX_FRAMES = 3600;
const FRAME_MS = 1000;
const USAGE_WIDTH = 37;

const EXIT: StandCommand = {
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
  EXIT,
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
  return parsed?.command !== EXIT;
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
export async function runStandScript(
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
