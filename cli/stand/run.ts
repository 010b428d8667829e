import { messageOf } from "../../base/mod.ts";
import { readNamedFile } from "../ctl/session.ts";
import { createDemoDirectory, removeDemoDirectory } from "../demo/directory.ts";
import { ownCommand } from "../demo/node.ts";
import { findDemoPrograms } from "../demo/session.ts";
import { listenForDemoStop } from "../demo/stop_signals.ts";
import { EXIT } from "../exit_codes.ts";
import type { Io } from "../io.ts";
import { escapeLines } from "../style.ts";
import {
  readStandScript,
  runStandLine,
  runStandScript,
} from "./interpreter.ts";
import { parseStandLayout } from "./layout.ts";
import { runStandPrompt } from "./prompt.ts";
import { type Stand, type StandOptions, startStand } from "./stand.ts";
import { enterPrivateNetwork, hasPrivateNetwork } from "./system.ts";

const LOG_LINES = 25;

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
