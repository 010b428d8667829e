/**
 * The definition of `pgraft adopt`, which takes over a running PostgreSQL. The procedure is in `server/adopt`, which
 * runs the hidden command `adopt-step` on each member.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { type CliCommand, defineCommand } from "../../framework/command.ts";
import { CommandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { listenForInterrupt, TERMINAL_SIGNALS } from "../../framework/interrupt.ts";
import { restArguments } from "../../framework/options.ts";
import { VERSION } from "../../framework/version.ts";
import { readWrittenFlags, WRITTEN_FLAGS } from "../node_flags.ts";
import { ADOPT_OPTIONS, readAdoptionRequest, selectAdoptAction } from "./adopt_options.ts";

export const ADOPT_COMMAND: CliCommand = defineCommand({
  path: "adopt",
  summary: "Take a running PostgreSQL over: on this machine, elsewhere, or under Patroni",
  about: [
    "Without --from it adopts the Patroni cluster or the single server that runs on this machine, with the data in " +
    "place and one restart. With --from, new machines copy a server elsewhere, and --cut-over opens them.",
    "Parameters and pg_hba rules are carried over. What changes answers, or who may log in, is an obstacle until " +
    "--accept names it. It needs root or sudo without a password, and reaches other members with SSH. " +
    "docs/start/migrate.md has the details.",
  ],
  examples: {
    "pgraft adopt --dry-run": "See what will differ, and what is in the way",
    "pgraft adopt": "Ask, and take over what runs on this machine",
    "pgraft adopt --from postgresql://10.0.0.9 --password --standbys 10.0.0.2,10.0.0.3":
      "Copy a server to this machine and two others",
    "pgraft adopt --cut-over": "Wait for that server's shutdown, and open the copies",
  },
  options: ADOPT_OPTIONS,
  args: { settings: restArguments("SETTING", "Settings for all nodes, as flags") },
  settingFlags: WRITTEN_FLAGS,
  run: async ({ options, args }, { io }) => {
    const action = selectAdoptAction(options, args.settings);
    const request = await readAdoptionRequest(options, readWrittenFlags(args.settings), io);
    // Turn terminal signals into an abort. If they ended the process, the cluster could be left half adopted.
    using signal = listenForInterrupt(io, TERMINAL_SIGNALS, new Error("Interrupted"));
    try {
      const { runAdoptAction } = await import("./adopt_actions.ts");
      const result = await runAdoptAction(action, { options, request, io, signal });
      await io.out(`${result}\n`);
    } catch (error) {
      if (error instanceof CommandFailure) throw error;
      // A failure is printed line by line, so the further lines of a message become its hints.
      const [message = "", ...hints] = messageOf(error).split("\n");
      throw new CommandFailure(message, signal.aborted ? EXIT.interrupted : EXIT.failure, hints);
    }
  },
});

export const ADOPT_STEP_COMMAND: CliCommand = defineCommand({
  path: "adopt-step",
  hidden: true,
  summary: "Do one step on this member; pgraft adopt runs this",
  examples: { "pgraft adopt-step": "Read a step from standard input, and print its result" },
  run: async (_call, { io }) => {
    if (io.inIsTerminal) throw usageFailure("This is a part of pgraft adopt: run that");
    const { handleStepRequest } = await import("../../../server/adopt/member/step_request.ts");
    const request = new TextDecoder().decode(await io.readInput());
    const loadStateParts = async () => (await import("../../../server/mod.ts")).STATE_PARTS;
    await io.out(`\n${await handleStepRequest(request, VERSION, loadStateParts)}\n`);
  },
});
