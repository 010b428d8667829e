import { messageOf } from "../base/mod.ts";
import { type CliCommand, type CliContext, defineCommand } from "./command.ts";
import { NODE_ID_TYPE } from "./ctl/node_names.ts";
import { EXIT } from "./exit_codes.ts";
import type { Io } from "./io.ts";
import { loadLocalConfig, NODE_FLAGS } from "./node_flags.ts";
import { listOption, restArguments } from "./options.ts";
import { escapeLines } from "./style.ts";

/** Prompts for the IDs of the lost nodes. Returns null without a terminal, or for an empty answer. */
async function askForLost(
  io: Io,
  lost: readonly number[],
): Promise<number[] | null> {
  if (!io.inIsTerminal) return null;
  await io.err(
    `Type the numbers of the nodes that are off for good (${
      lost.join(", ")
    }): `,
  );
  const answer = await io.readLine();
  const words = (answer ?? "").split(/[\s,]+/).filter((word) => word !== "");
  return words.length === 0 ? null : words.map(Number);
}

async function recover(
  given: readonly number[],
  args: readonly string[],
  context: CliContext,
): Promise<number> {
  const { io } = context;
  const config = await loadLocalConfig(context, args);
  const { openQuorumRecovery } = await import("../server/mod.ts");
  let done: string;
  try {
    await using recovery = await openQuorumRecovery(config);
    const { lines, lost } = recovery;
    await io.err(
      `${escapeLines(lines.join("\n"))}\n` +
        "If they ever start again with their old data, they can open a second primary: docs/operations.md says how to bar them\n",
    );
    const named = given.length > 0 ? given : await askForLost(io, lost);
    if (named === null || !recovery.isLost(named)) {
      await io.err(
        `Nothing was done. To go on, name all nodes that are off for good: --lost ${
          lost.join(",")
        }\n`,
      );
      return named === null ? EXIT.usage : EXIT.failure;
    }
    const { secret } = await recovery.commit();
    const next = recovery.wasRunning ? "this node" : "start this node, and it";
    done =
      `Done: ${next} becomes the primary. On each other machine, run pgraft rejoin with this secret:\n${secret}\n`;
  } catch (error) {
    await io.err(`Nothing was done. ${messageOf(error)}\n`);
    return EXIT.failure;
  }
  await io.out(done);
  return EXIT.ok;
}

/** `pgraft recover`. */
export const RECOVER_COMMAND: CliCommand = defineCommand({
  path: "recover",
  summary: "Go on with one node when the majority is lost for good",
  about: [
    "Run it on the survivor with the best data; its service may run. It shows what may be lost and asks. " +
    "The node is then the only member of its cluster; pgraft rejoin brings the others back.",
  ],
  examples: [
    {
      line: "pgraft recover --config /etc/pgraft/pgraft.conf",
      does: "Show what this node has, and ask which nodes are off for good",
    },
    {
      line: "pgraft recover --lost 2,3",
      does:
        "Skip the prompt: nodes 2 and 3 never start again with their old data",
    },
  ],
  options: {
    lost: listOption(NODE_ID_TYPE, {
      help: "The nodes that are off for good: all others",
      fallback: "asked for",
    }),
  },
  args: {
    settings: restArguments("SETTING", "The settings of this node, as flags"),
  },
  ownFlags: NODE_FLAGS,
  run: ({ options, args }, context) =>
    recover(options.lost, args.settings, context),
});
