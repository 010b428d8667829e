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
  summary: "Migrate a running PostgreSQL server or Patroni cluster to pgraft",
  about: [
    "Without --from, the command adopts the Patroni cluster or standalone server on this host in place, with one " +
    "restart. With --from, the new nodes replicate a remote server until you run --cut-over.",
    "Parameters and pg_hba rules are migrated. Any change that affects query results or client access blocks the " +
    "adoption until you list it in --accept. The command requires root or passwordless sudo, and connects to the " +
    "other nodes with SSH. See docs/start/migrate.md.",
  ],
  examples: {
    "pgraft adopt --dry-run": "List configuration changes and blockers",
    "pgraft adopt": "Adopt the server on this host after confirmation",
    "pgraft adopt --from postgresql://10.0.0.9 --password --standbys 10.0.0.2,10.0.0.3":
      "Replicate a remote server to this host and two others",
    "pgraft adopt --cut-over": "Wait for the source server to shut down, then start the new cluster",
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
  summary: "Run one adoption step on this node (used internally by pgraft adopt)",
  examples: { "pgraft adopt-step": "Read a step from standard input, and print its result" },
  run: async (_call, { io }) => {
    if (io.inIsTerminal) throw usageFailure("This command is internal. Run pgraft adopt instead");
    const { handleStepRequest } = await import("../../../server/adopt/member/step_request.ts");
    const request = new TextDecoder().decode(await io.readInput());
    const loadStateParts = async () => (await import("../../../server/mod.ts")).STATE_PARTS;
    await io.out(`\n${await handleStepRequest(request, VERSION, loadStateParts)}\n`);
  },
});
